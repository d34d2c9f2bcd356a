-- This migration only adds, so the previous release keeps working. It can be applied again.

-- The additions go into the schema of the existing tables, which need not be the first of the search path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace::text, true)
FROM pg_class WHERE oid = 'procession_migrations'::regclass;

DO $$
DECLARE
    previous TEXT := current_setting('lock_timeout');
    tables REGCLASS[] := ARRAY(
        SELECT oid FROM pg_class WHERE relnamespace = quote_ident(current_schema())::regnamespace AND relkind = 'r'
            AND relname ~ '^procession_(inbox|outbox|timers|version|migrations|additions|shared_schemas)'
            AND pg_has_role(relowner, 'USAGE'));
    is_new BOOLEAN := true;
    target REGCLASS;
    given RECORD;
    roles TEXT[];
BEGIN
    IF EXISTS (SELECT FROM procession_additions WHERE version = 11) THEN
        RETURN;
    END IF;
    FOREACH target IN ARRAY tables LOOP
        -- Vacuum's truncation takes an exclusive lock, which cancels a backup on a standby. This lock blocks no client.
        EXECUTE format('ALTER TABLE %s SET (vacuum_truncate = false, toast.vacuum_truncate = false)', target);
        IF is_new AND target::text !~ '(migrations|additions)$' THEN
            EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', target) INTO is_new;
        END IF;
    END LOOP;

    -- Default privileges have given other roles access to the tables. A new installation takes that back. An existing one
    -- may depend on it.
    FOR given IN
        SELECT DISTINCT name, coalesce(nullif(held.grantee, 0)::regrole::text, 'PUBLIC') AS role
        FROM (
            SELECT 'TABLE ' || oid::regclass, relowner, relacl FROM pg_class WHERE oid = ANY (tables::oid[])
            UNION ALL
            SELECT 'SEQUENCE ' || s.oid::regclass, relowner, relacl FROM pg_depend JOIN pg_class s ON s.oid = objid
            WHERE classid = 'pg_class'::regclass AND refobjid = ANY (tables::oid[]) AND relkind = 'S'
            UNION ALL
            SELECT 'FUNCTION ' || oid::regprocedure, proowner, proacl FROM pg_proc WHERE oid = 'procession_check_sequence'::regproc
        ) objects (name, owner, acl), aclexplode(acl) held, pg_default_acl, aclexplode(defaclacl) usual
        WHERE defaclrole = owner AND defaclnamespace IN (0, quote_ident(current_schema())::regnamespace)
            AND held.grantee <> owner AND (held.grantee, held.privilege_type) = (usual.grantee, usual.privilege_type)
    LOOP
        IF is_new THEN
            EXECUTE format('REVOKE ALL ON %s FROM %s', given.name, given.role);
        ELSE
            roles := array_remove(roles, given.role) || given.role;
        END IF;
    END LOOP;
    IF roles IS NOT NULL THEN
        RAISE WARNING 'default privileges let % use the tables of procession''s inbox and outbox; revoke those that are not needed',
            array_to_string(roles, ', ');
    END IF;

    -- Running turns wait while this waits for its lock, so it lets them pass in between.
    SET LOCAL lock_timeout = '400ms';
    FOR attempt IN 1..80 LOOP
        BEGIN
            -- The server on which the claim with `host_epoch` was made, if its log is on that server too.
            ALTER TABLE procession_inbox_partitions ADD IF NOT EXISTS host BIGINT, ADD IF NOT EXISTS host_epoch BIGINT;
            INSERT INTO procession_additions VALUES (11);
            PERFORM set_config('lock_timeout', previous, true);
            RETURN;
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            PERFORM pg_sleep(0.6);
        END;
    END LOOP;
    RAISE lock_not_available USING MESSAGE =
        'cannot add a column to procession_inbox_partitions, because a long transaction or a backup uses it; migrate again when that has ended';
END
$$;

SELECT set_config('search_path', current_setting('procession.search_path'), true);
