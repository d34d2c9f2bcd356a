-- Keeps all logs in plain tables, so that no function creates, drops, truncates or exclusively locks one. Apply this
-- file in one transaction. Clients of the previous release keep working, also while it runs.
--
-- A tick moves committed rows from procession_log_staged to procession_log_records, so a row is never in both.

-- The additions go into the schema of the existing tables, and the functions keep this path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_logs'::regclass;

-- 1. Privileges and table settings

-- Vacuum's truncation takes an exclusive lock, which a standby replays.
CREATE FUNCTION procession_log_keep_pages(p_table NAME) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format('ALTER TABLE IF EXISTS %I SET (vacuum_truncate = false, toast.vacuum_truncate = false)', p_table);
END
$$;

-- The tables, sequences and functions of the logs. `target` names one in ALTER and GRANT.
CREATE FUNCTION procession_log_objects() RETURNS TABLE (name NAME, kind TEXT, target TEXT, owner OID, acl ACLITEM[])
LANGUAGE sql AS $$
    SELECT relname, kind, kind || ' ' || oid::regclass, relowner, relacl
    FROM pg_class, LATERAL (SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END) k (kind)
    WHERE relnamespace = quote_ident(current_schema())::regnamespace AND relkind IN ('r', 'S') AND relname ~ '^procession_log(s$|_)'
    UNION ALL
    SELECT proname, CASE WHEN prosecdef THEN 'ENTRY' ELSE 'FUNCTION' END, 'FUNCTION ' || oid::regprocedure, proowner,
        coalesce(proacl, acldefault('f', proowner))
    FROM pg_proc WHERE pronamespace = quote_ident(current_schema())::regnamespace AND proname ~ '^procession_(log_|send$)'
$$;

-- A migration calls this for what it has created. It replaces the default privileges: a role may read a new table if it
-- may read procession_logs, and call a new SECURITY DEFINER function if it may call procession_log_poll.
CREATE FUNCTION procession_log_adopt(VARIADIC p_names TEXT[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_owner REGROLE := (SELECT relowner FROM pg_class WHERE oid = 'procession_logs'::regclass);
    v_readers ACLITEM[] := (SELECT relacl FROM pg_class WHERE oid = 'procession_logs'::regclass);
    v_callers ACLITEM[] := (SELECT proacl FROM pg_proc WHERE oid = 'procession_log_poll(INT, BIGINT)'::regprocedure);
    v_new RECORD;
    v_grant RECORD;
BEGIN
    -- Tables come first, because a sequence follows the owner of its table.
    FOR v_new IN SELECT * FROM procession_log_objects() WHERE name = ANY (p_names) ORDER BY kind DESC LOOP
        EXECUTE format('ALTER %s OWNER TO %s', v_new.target, v_owner);
        PERFORM procession_log_keep_pages(v_new.name) WHERE v_new.kind = 'TABLE';
        FOR v_grant IN SELECT DISTINCT grantee FROM aclexplode(v_new.acl) WHERE grantee <> v_owner LOOP
            EXECUTE format('REVOKE ALL ON %s FROM %s', v_new.target, coalesce(nullif(v_grant.grantee, 0)::regrole::TEXT, 'PUBLIC'));
        END LOOP;
        CONTINUE WHEN v_new.kind = 'FUNCTION';
        FOR v_grant IN
            SELECT * FROM aclexplode(CASE v_new.kind WHEN 'ENTRY' THEN v_callers ELSE v_readers END)
            WHERE privilege_type IN ('SELECT', 'EXECUTE')
        LOOP
            EXECUTE format('GRANT %s ON %s TO %s', v_grant.privilege_type, v_new.target,
                coalesce(nullif(v_grant.grantee, 0)::regrole::TEXT, 'PUBLIC'));
        END LOOP;
    END LOOP;
END
$$;

-- Default privileges have given other roles access to what the earlier migrations created. A new installation takes that
-- back. An existing one may depend on it.
DO $$
DECLARE
    v_is_new BOOLEAN := NOT EXISTS (SELECT FROM procession_logs);
    v_grant RECORD;
    v_roles TEXT[];
BEGIN
    FOR v_grant IN
        SELECT DISTINCT target, coalesce(nullif(held.grantee, 0)::regrole::TEXT, 'PUBLIC') AS role
        FROM procession_log_objects() o, aclexplode(acl) held, pg_default_acl, aclexplode(defaclacl) given
        WHERE defaclrole = o.owner AND defaclnamespace IN (0, quote_ident(current_schema())::regnamespace)
            AND (held.grantee, held.privilege_type) = (given.grantee, given.privilege_type) AND held.grantee <> o.owner
            AND (held.grantee <> 0 OR kind <> 'FUNCTION')
    LOOP
        IF v_is_new THEN
            EXECUTE format('REVOKE ALL ON %s FROM %s', v_grant.target, v_grant.role);
        ELSE
            v_roles := array_remove(v_roles, v_grant.role) || v_grant.role;
        END IF;
    END LOOP;
    GRANT SELECT ON procession_log_migrations TO PUBLIC;
    IF v_roles IS NOT NULL THEN
        RAISE WARNING 'default privileges let % use the tables or functions procession_log* and procession_send; revoke those that are not needed',
            array_to_string(v_roles, ', ');
    END IF;
END
$$;

-- These locks block no client, and keep autovacuum away from the tables that are locked next. The lock table may have no
-- room for all segments, so the oldest come first.
SELECT count(procession_log_keep_pages(name)) FROM (
    SELECT name FROM procession_log_objects() WHERE kind = 'TABLE'
    ORDER BY substring(name FROM '^procession_log_\d+_(\d+)$')::BIGINT NULLS FIRST
    LIMIT current_setting('max_locks_per_transaction')::INT * current_setting('max_connections')::INT / 4
) tables;

-- 2. Tables

DO $$
DECLARE
    v_previous TEXT := current_setting('lock_timeout');
    v_until BIGINT := procession_log_now() + 90000;
    v_tables OID[] := '{procession_log_ticks, procession_log_segments, procession_log_staged, procession_log_members}'::REGCLASS[];
    v_users TEXT[];
    v_wait_ms INT := 400;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' AND EXISTS (SELECT FROM procession_logs) THEN
        -- The snapshot would miss the rows that are staged before the lock is granted.
        RAISE 'this migration needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    WHILE procession_log_now() < v_until LOOP
        -- Senders wait while this waits for a lock. So it first outlasts the present users, such as a backup.
        SELECT array_agg(virtualtransaction) INTO v_users FROM pg_locks
        WHERE relation = ANY (v_tables) AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
            AND granted AND pid IS DISTINCT FROM pg_backend_pid() AND (v_users IS NULL OR virtualtransaction = ANY (v_users));
        IF v_users IS NULL THEN
            BEGIN
                PERFORM set_config('lock_timeout', v_wait_ms::TEXT, true);
                LOCK TABLE procession_log_ticks, procession_log_segments, procession_log_staged, procession_log_members;
                PERFORM set_config('lock_timeout', v_previous, true);
                RETURN;
            EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
                v_wait_ms := least(v_wait_ms + 200, 3000);
            END;
        END IF;
        PERFORM pg_sleep(0.1);
    END LOOP;
    RAISE lock_not_available USING MESSAGE =
        'cannot lock the tables procession_log*, because a long transaction or a backup uses one; migrate again when that has ended';
END
$$;

CREATE TABLE procession_log_records (
    "offset" BIGINT, time_ms BIGINT NOT NULL, timestamp_ms BIGINT NOT NULL, log INT, partition INT, routing INT NOT NULL,
    key BYTEA, headers BYTEA NOT NULL, payload BYTEA, PRIMARY KEY (log, partition, "offset")
);

-- `server` is the start time of the server that issued the transaction ids in `below` and `running`. They only narrow the
-- search for staged rows: with a `page_id` and no `next_below`, ticks search all. `bytes` counts all records ever stored.
-- `skipped` has the ticks that were left out when that server started. `id_max` is not used.
ALTER TABLE procession_log_ticks ADD server TIMESTAMPTZ, ADD bytes BIGINT NOT NULL DEFAULT 0, ADD skipped INT8RANGE;

-- A segment is a range of offsets that retention removes in one step. Only those from before this migration have a table.
ALTER TABLE procession_log_segments ADD has_table BOOLEAN NOT NULL DEFAULT true, ADD bytes_before BIGINT NOT NULL DEFAULT 0;
ALTER TABLE procession_log_segments ALTER has_table SET DEFAULT false;

-- For migration 6. It is added here, so that senders do not wait while a second lock is awaited.
ALTER TABLE procession_log_members ADD heartbeat BIGINT;

-- The offsets that retention has removed, and whose rows are not deleted yet.
CREATE TABLE procession_log_removals (
    log INT, segment BIGINT, partition INT, has_table BOOLEAN NOT NULL, low BIGINT NOT NULL, high BIGINT NOT NULL,
    PRIMARY KEY (log, segment, partition)
);

-- When procession_log_sweep last finished, and the key at which it continues.
CREATE TABLE procession_log_sweeps (id INT PRIMARY KEY DEFAULT 1, time_ms BIGINT NOT NULL, log INT, hash BIGINT);
INSERT INTO procession_log_sweeps (time_ms) VALUES (0);

-- With a larger cache, a later transaction could take a lower id.
CREATE SEQUENCE procession_log_ids CACHE 1;
-- Tells when procession_log_next_id last checked all logs. Unlike a row, it causes no serialization failure.
CREATE SEQUENCE procession_log_ids_checked;

-- A send that is waiting for the lock continues with its old code, so the table keeps its name and the column `slot`.
ALTER TABLE procession_log_staged RENAME TO procession_log_replaced;
CREATE TABLE procession_log_staged (
    id BIGINT DEFAULT nextval('procession_log_ids'),
    xid BIGINT NOT NULL,
    hash BIGINT NOT NULL,
    timestamp_ms BIGINT NOT NULL,
    log INT,
    key BYTEA NOT NULL,
    headers BYTEA NOT NULL,
    payload BYTEA,
    slot INT,
    CONSTRAINT procession_log_staged_by_id PRIMARY KEY (log, id)
);
CREATE INDEX procession_log_staged_by_xid ON procession_log_staged (log, xid, id);
ALTER SEQUENCE procession_log_ids OWNED BY procession_log_staged.id;

DELETE FROM procession_log_ticks
WHERE (log, tick) NOT IN (SELECT log, max(tick) FROM procession_log_ticks GROUP BY log);

-- The old table also has the rows that were copied. If a move to this server has set its sequence back, the rows that were
-- sent here can look like those, and must follow all others.
INSERT INTO procession_log_staged
SELECT row_number() OVER (ORDER BY is_late, id), xid, hash, timestamp_ms, log, key, headers, payload
FROM procession_log_replaced s JOIN procession_log_ticks t USING (log),
    pg_sequence_last_value(pg_get_serial_sequence('procession_log_replaced', 'id')) last_id,
    procession_log_origin() here,
    LATERAL (SELECT (t.origin <> here AND id <= last_id AND last_id < t.id_max
        AND (s.xmin::TEXT::BIGINT = xid % 4294967296 OR timestamp_ms > t.time_ms)) IS TRUE) l (is_late)
WHERE is_late OR (id <= t.id_max AND (xid < t.below AND xid <> ALL (t.running)
    OR id <= t.page_id AND xid < t.next_below AND xid <> ALL (t.next_running))) IS NOT TRUE;
SELECT setval('procession_log_ids', max(id)) FROM procession_log_staged;
DROP TABLE procession_log_replaced;

-- `bytes` starts at 0, so the existing segments count back from there.
UPDATE procession_log_segments s SET bytes_before = -sizes.bytes FROM (
    SELECT log, segment, sum(pg_total_relation_size(format('procession_log_%s_%s', log, segment)))
        OVER (PARTITION BY log ORDER BY segment DESC) AS bytes
    FROM procession_log_segments
) sizes WHERE (s.log, s.segment) = (sizes.log, sizes.segment);
UPDATE procession_log_ticks SET segment = segment + 1, page_id = 0, next_below = NULL, next_running = NULL;
INSERT INTO procession_log_segments SELECT log, segment, ends, time_ms FROM procession_log_ticks;

DROP FUNCTION procession_log_add_segment, procession_log_ended, procession_log_rotate, procession_log_uncopied;

-- A tick or an append that is waiting for the lock continues with its old code, which calls this before it writes.
CREATE OR REPLACE FUNCTION procession_log_advance(t procession_log_ticks) RETURNS procession_log_ticks LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'the log tables were migrated during this call; try again' USING ERRCODE = '40001';
END
$$;

-- 3. Sending

-- Returns an id above those of the log's staged rows, even if a move to another server has set the sequence back.
CREATE FUNCTION procession_log_next_id(p_log INT) RETURNS BIGINT LANGUAGE plpgsql
SET enable_sort = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_id BIGINT;
    v_used BIGINT;
    v_period BIGINT;
BEGIN
    IF current_setting('transaction_isolation') <> 'serializable' THEN
        v_id := nextval('procession_log_ids');
        SELECT id INTO v_used FROM procession_log_staged WHERE log = p_log AND id >= v_id ORDER BY id DESC LIMIT 1;
        IF v_used IS NULL THEN
            RETURN v_id;
        END IF;
    ELSE
        -- That read would conflict with every other sender. So one of them checks for all, once a minute on each server.
        v_period := (date_part('epoch', pg_postmaster_start_time()) * 1000000)::BIGINT + procession_log_now() / 60000;
        IF pg_sequence_last_value('procession_log_ids_checked') = v_period THEN
            RETURN nextval('procession_log_ids');
        END IF;
        v_id := nextval('procession_log_ids');
        SELECT max(s.id) INTO v_used FROM procession_logs l,
            LATERAL (SELECT id FROM procession_log_staged WHERE log = l.id AND id >= v_id ORDER BY id DESC LIMIT 1) s;
    END IF;
    IF v_used > pg_sequence_last_value('procession_log_ids') THEN
        BEGIN
            -- Without the lock, a second caller could set the sequence back again. The margin exceeds the ids that other
            -- sessions take meanwhile.
            PERFORM pg_advisory_xact_lock('procession_log_ids'::regclass::oid::INT, 0);
            PERFORM setval('procession_log_ids', v_used + 1000000000) WHERE v_used > pg_sequence_last_value('procession_log_ids');
            -- A rollback releases the lock now, instead of when the application commits. It does not undo `setval`.
            RAISE SQLSTATE 'P0100';
        EXCEPTION WHEN SQLSTATE 'P0100' THEN
            NULL;
        END;
    END IF;
    PERFORM setval('procession_log_ids_checked', v_period) WHERE v_period IS NOT NULL;
    RETURN nextval('procession_log_ids');
END
$$;

-- Gives a row that arrives by logical replication a transaction id of this server. After a move back to a server that
-- kept running, nothing else may show that the row came from another.
CREATE FUNCTION procession_log_set_xid() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.xid := pg_current_xact_id()::TEXT::BIGINT;
    RETURN NEW;
END
$$;
CREATE TRIGGER procession_log_set_xid BEFORE INSERT ON procession_log_staged FOR EACH ROW EXECUTE FUNCTION procession_log_set_xid();
ALTER TABLE procession_log_staged ENABLE REPLICA TRIGGER procession_log_set_xid;

-- Sends a record if the caller's transaction commits. Waits for open transactions that have sent the same key.
CREATE OR REPLACE FUNCTION procession_send(p_log TEXT, p_key BYTEA, p_payload BYTEA) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_log INT;
    v_bytes_max INT;
    v_hash BIGINT := procession_log_hash(p_key);
BEGIN
    SELECT id, record_bytes_max INTO v_log, v_bytes_max FROM procession_logs WHERE name = p_log;
    IF v_log IS NULL THEN
        RAISE 'log % does not exist; create it first', quote_nullable(p_log) USING ERRCODE = '42704';
    ELSIF p_key IS NULL THEN
        RAISE 'the record has no key; add one' USING ERRCODE = '22004';
    ELSIF length(p_key)::BIGINT + coalesce(length(p_payload), 0) > v_bytes_max THEN
        RAISE 'the record exceeds the limit of % bytes', v_bytes_max USING ERRCODE = '54000';
    END IF;
    -- Locks the row without writing a new version. The id is taken after it, so a key's ids ascend in commit order.
    INSERT INTO procession_log_keys VALUES (v_log, v_hash) ON CONFLICT (log, hash) DO UPDATE SET log = v_log WHERE false;
    -- The row of procession_log_slot shows that the tables have their data.
    INSERT INTO procession_log_staged
    SELECT procession_log_next_id(v_log), pg_current_xact_id()::TEXT::BIGINT, v_hash, procession_log_now(), v_log, p_key, '', p_payload
    FROM procession_log_slot LIMIT 1;
    IF NOT FOUND THEN
        PERFORM procession_log_raise_emptied();
    END IF;
END
$$;

-- Like `procession_send`, for several records with headers. The caller has checked their keys and sizes.
CREATE OR REPLACE FUNCTION procession_log_stage(
    p_uuid UUID, p_timestamps BIGINT[], p_keys BYTEA[], p_headers BYTEA[], p_payloads BYTEA[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_log INT := (SELECT id FROM procession_logs WHERE uuid = p_uuid);
    v_xid BIGINT := pg_current_xact_id()::TEXT::BIGINT;
    v_hashes BIGINT[] := ARRAY(SELECT procession_log_hash(k) FROM unnest(p_keys) WITH ORDINALITY r (k, n) ORDER BY n);
BEGIN
    IF v_log IS NULL THEN
        RAISE 'the log is not in the database and schema of this transaction' USING ERRCODE = '42704';
    END IF;
    -- In one order, so that two calls cannot deadlock.
    INSERT INTO procession_log_keys SELECT DISTINCT v_log, hash FROM unnest(v_hashes) hash ORDER BY 2
    ON CONFLICT (log, hash) DO UPDATE SET log = v_log WHERE false;
    PERFORM procession_log_next_id(v_log);
    INSERT INTO procession_log_staged (xid, hash, timestamp_ms, log, key, headers, payload)
    SELECT v_xid, hash, coalesce(at, procession_log_now()), v_log, key, headers, payload
    FROM unnest(v_hashes, p_timestamps, p_keys, p_headers, p_payloads) WITH ORDINALITY r (hash, at, key, headers, payload, n)
    ORDER BY n;
END
$$;

-- The same for one record, whose `procession_log_hash` the caller has computed. Arrays, sorts and the hash would take a
-- third of the time.
CREATE OR REPLACE FUNCTION procession_log_stage_one(
    p_uuid UUID, p_hash BIGINT, p_timestamp BIGINT, p_key BYTEA, p_headers BYTEA, p_payload BYTEA) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_log INT;
    v_id BIGINT;
    v_xid BIGINT := pg_current_xact_id()::TEXT::BIGINT;
BEGIN
    SELECT id INTO v_log FROM procession_logs WHERE uuid = p_uuid;
    IF v_log IS NULL THEN
        RAISE 'the log is not in the database and schema of this transaction' USING ERRCODE = '42704';
    END IF;
    INSERT INTO procession_log_keys VALUES (v_log, p_hash) ON CONFLICT (log, hash) DO UPDATE SET log = v_log WHERE false;
    v_id := procession_log_next_id(v_log);
    p_timestamp := coalesce(p_timestamp, procession_log_now());
    INSERT INTO procession_log_staged VALUES (v_id, v_xid, p_hash, p_timestamp, v_log, p_key, p_headers, p_payload);
END
$$;

-- 4. A log's state

-- The table has few live rows and many dead ones, so a plan that sorts would look cheap.
ALTER FUNCTION procession_log_state SET enable_sort = off SET plan_cache_mode = force_generic_plan;

-- Stores `t` as the log's next state, and returns it. The caller has the log's lock. Each state has a new key, so an old
-- snapshot does not slow the lookup.
CREATE FUNCTION procession_log_save(t procession_log_ticks, p_tick_min BIGINT DEFAULT 0) RETURNS procession_log_ticks
LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    DELETE FROM procession_log_ticks WHERE log = t.log AND tick = t.tick;
    t.tick := greatest(t.tick + 1, p_tick_min);
    INSERT INTO procession_log_ticks SELECT (t).*;
    RETURN t;
END
$$;

CREATE FUNCTION procession_log_begin_segment(t procession_log_ticks) RETURNS procession_log_ticks LANGUAGE plpgsql AS $$
BEGIN
    t.segment := t.segment + 1;
    INSERT INTO procession_log_segments VALUES (t.log, t.segment, t.ends, t.time_ms, false, t.bytes);
    RETURN t;
END
$$;

-- The state for the next write, with a new segment if the newest is full.
CREATE FUNCTION procession_log_begin_write(t procession_log_ticks) RETURNS procession_log_ticks LANGUAGE plpgsql AS $$
BEGIN
    IF t.bytes - (SELECT bytes_before FROM procession_log_segments WHERE log = t.log AND segment = t.segment)
        >= (SELECT segment_bytes FROM procession_logs WHERE id = t.log)
    THEN
        t := procession_log_begin_segment(t);
    END IF;
    t.time_ms := greatest(t.time_ms, procession_log_now());
    RETURN t;
END
$$;

-- What a record counts towards `segment_bytes` and `retain_bytes`: its contents, its row and its index entry.
CREATE FUNCTION procession_log_size(key BYTEA, headers BYTEA, payload BYTEA) RETURNS INT LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(length(key), 0) + length(headers) + coalesce(length(payload), 0) + 100
$$;

-- Creates the log unless it exists, and returns its id.
CREATE OR REPLACE FUNCTION procession_log_create(p_name TEXT, p_partitions INT) RETURNS INT
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    t procession_log_ticks;
BEGIN
    IF (p_partitions BETWEEN 1 AND 1024) IS NOT TRUE THEN
        RAISE 'use 1 to 1024 partitions' USING ERRCODE = '22023';
    END IF;
    IF (octet_length(p_name) BETWEEN 1 AND 255) IS NOT TRUE THEN
        RAISE 'use a name of 1 to 255 bytes' USING ERRCODE = '22023';
    END IF;
    PERFORM procession_log_raise_emptied() WHERE NOT EXISTS (SELECT FROM procession_log_slot);
    INSERT INTO procession_logs (name) VALUES (p_name) ON CONFLICT (name) DO NOTHING RETURNING id INTO t.log;
    IF t.log IS NULL THEN
        RETURN (SELECT id FROM procession_logs WHERE name = p_name);
    END IF;
    INSERT INTO procession_log_ticks (log, tick, time_ms, segment, routing, partitions, ends, origin, server, below, running, id_max)
    VALUES (t.log, 1, procession_log_now(), 1, 1, p_partitions, array_fill(0, ARRAY[p_partitions]), procession_log_origin(),
        pg_postmaster_start_time(), 0, '{}', 0)
    RETURNING * INTO t;
    INSERT INTO procession_log_segments VALUES (t.log, t.segment, t.ends, t.time_ms);
    RETURN t.log;
END
$$;

-- Takes the log's lock until the transaction ends, and returns its state.
CREATE OR REPLACE FUNCTION procession_log_lock(p_log INT) RETURNS procession_log_ticks
LANGUAGE plpgsql SET search_path FROM CURRENT SET lock_timeout = '10s' AS $$
DECLARE
    t procession_log_ticks;
    v_origin TEXT := procession_log_origin();
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        -- The snapshot would be older than the lock.
        RAISE 'this function needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    IF current_setting('synchronous_commit') = 'off' THEN
        -- Readers must not see an offset that a crash could take back.
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    PERFORM pg_advisory_xact_lock('procession_logs'::regclass::oid::INT, p_log);
    t := procession_log_state(p_log);
    IF t.origin = v_origin AND t.server = pg_postmaster_start_time() THEN
        RETURN t;
    END IF;
    -- Transaction ids may be those of another cluster.
    t.server := pg_postmaster_start_time(); t.page_id := 0; t.next_below := NULL; t.next_running := NULL;
    IF t.origin = v_origin THEN
        -- The server may be a restored copy. A client that has seen one of these ticks then proves it.
        t.skipped := int8range(t.tick + 1, greatest(t.tick + 1, procession_log_now() * 1000));
        RETURN procession_log_save(t, upper(t.skipped));
    END IF;
    t.skipped := NULL;
    -- Offsets that the lost history had assigned must not be used again, so they continue from the clock.
    t.ends := ARRAY(SELECT greatest(e, procession_log_now() * 1000) FROM unnest(t.ends) WITH ORDINALITY u (e, n) ORDER BY n);
    t.origin := v_origin;
    RETURN procession_log_save(procession_log_begin_segment(t), procession_log_now() * 1000);
END
$$;

-- Staged records are routed when they are moved, so senders need not know of a resize.
CREATE OR REPLACE FUNCTION procession_log_resize(p_log INT, p_partitions INT) RETURNS procession_log_ticks
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    t procession_log_ticks := procession_log_lock(p_log);
BEGIN
    IF (p_partitions BETWEEN 1 AND 1024) IS NOT TRUE THEN
        RAISE 'use 1 to 1024 partitions' USING ERRCODE = '22023';
    ELSIF p_partitions = t.partitions THEN
        RETURN t;
    END IF;
    INSERT INTO procession_log_resizes VALUES (p_log, t.routing + 1, t.partitions, p_partitions, t.ends);
    t.ends := t.ends || array_fill(0::BIGINT, ARRAY[greatest(p_partitions - cardinality(t.ends), 0)]);
    t.routing := t.routing + 1; t.partitions := p_partitions;
    RETURN procession_log_save(t);
END
$$;

-- 5. Ticks and appends

-- Some of the staged rows whose transactions have ended between the snapshot of `t` and a later one.
CREATE FUNCTION procession_log_ended(t procession_log_ticks, p_below BIGINT, p_running BIGINT[], p_limit INT)
RETURNS TABLE (id BIGINT, bytes INT, place TID) LANGUAGE plpgsql
SET enable_sort = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    -- The ranges leave out open transactions, so that their rows are not scanned by every tick.
    RETURN QUERY
        SELECT rows.* FROM (
            SELECT x, x FROM unnest(t.running) x WHERE x < least(t.below, p_below) AND x <> ALL (p_running)
            UNION ALL
            SELECT lag(x + 1, 1, t.below) OVER (ORDER BY x), x - 1
            FROM unnest(p_running || p_below) x WHERE x BETWEEN t.below AND p_below
        ) ended (low, high), LATERAL (
            SELECT s.id, procession_log_size(key, headers, payload), ctid
            FROM procession_log_staged s WHERE log = t.log AND xid BETWEEN low AND high ORDER BY xid LIMIT p_limit
        ) rows LIMIT p_limit;
END
$$;

-- An id below all rows of the transactions that ended between the snapshots of `t`. Paging from there skips the moved rows
-- that an old snapshot retains.
CREATE FUNCTION procession_log_page_start(t procession_log_ticks) RETURNS BIGINT LANGUAGE sql SET enable_sort = off AS $$
    SELECT coalesce(min(id) - 1, 0)
    FROM (SELECT unnest(t.running) UNION ALL SELECT generate_series(t.below, t.next_below - 1)) ended (x), LATERAL (
        SELECT id FROM procession_log_staged WHERE log = t.log AND xid BETWEEN x AND x ORDER BY xid, id LIMIT 1) rows
    WHERE t.next_below - t.below <= 100000
$$;

-- The staged rows that follow `page_id`: all, or those of the transactions that had ended in the next snapshot of `t`.
CREATE FUNCTION procession_log_page(t procession_log_ticks, p_limit INT) RETURNS TABLE (id BIGINT, bytes INT, place TID)
LANGUAGE sql SET enable_sort = off AS $$
    SELECT id, procession_log_size(key, headers, payload), ctid FROM procession_log_staged
    WHERE log = t.log AND id > t.page_id AND (t.next_below IS NULL OR xid < t.next_below AND xid <> ALL (t.next_running))
    ORDER BY id LIMIT p_limit
$$;

-- Moves committed records into the log. If the result has a `page_id`, more are left: call it again.
CREATE OR REPLACE FUNCTION procession_log_tick(p_log INT, p_page INT DEFAULT 10000) RETURNS procession_log_ticks
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    t procession_log_ticks := procession_log_lock(p_log);
    v_bytes_max CONSTANT BIGINT := 8388608;
    v_below BIGINT := t.next_below;
    v_running BIGINT[] := t.next_running;
    v_rows TID[];
    v_bytes BIGINT;
    v_last BIGINT;
BEGIN
    IF v_below IS NULL THEN
        -- A snapshot does not list its own transaction.
        SELECT pg_snapshot_xmax(s)::TEXT::BIGINT, array_remove(
            ARRAY(SELECT pg_snapshot_xip(s)::TEXT::BIGINT) || pg_current_xact_id_if_assigned()::TEXT::BIGINT, NULL)
        INTO v_below, v_running FROM pg_current_snapshot() s;
    END IF;
    IF t.page_id IS NULL THEN
        SELECT array_agg(place), sum(bytes) INTO v_rows, v_bytes FROM procession_log_ended(t, v_below, v_running, p_page + 1);
        IF v_rows IS NULL THEN
            RETURN t;
        ELSIF cardinality(v_rows) > p_page OR v_bytes > v_bytes_max THEN
            t.next_below := v_below; t.next_running := v_running;
            t.page_id := procession_log_page_start(t);
        END IF;
    END IF;
    IF t.page_id IS NOT NULL THEN
        SELECT array_agg(place), max(total), max(id) INTO v_rows, v_bytes, v_last
        FROM (SELECT *, sum(bytes) OVER (ORDER BY id) AS total FROM procession_log_page(t, p_page)) page
        WHERE total - bytes < v_bytes_max;
        IF v_rows IS NULL OR cardinality(v_rows) < p_page AND v_bytes < v_bytes_max THEN
            t.page_id := NULL;
        ELSIF t.next_below IS NOT NULL THEN
            -- Without a fixed snapshot, a lower id may still commit, so each page then starts at the first row.
            t.page_id := v_last;
        END IF;
    END IF;
    IF t.page_id IS NULL THEN
        t.below := v_below; t.running := v_running; t.next_below := NULL; t.next_running := NULL;
    END IF;
    IF v_rows IS NOT NULL THEN
        t := procession_log_begin_write(t);
        t.bytes := t.bytes + v_bytes;
        WITH taken AS (
            DELETE FROM procession_log_staged WHERE ctid = ANY (v_rows)
            RETURNING id, (hash % t.partitions)::INT AS p, timestamp_ms, key, headers, payload
        ), stored AS (
            INSERT INTO procession_log_records
            SELECT t.ends[p + 1] + row_number() OVER (PARTITION BY p ORDER BY id) - 1, t.time_ms, timestamp_ms, p_log, p,
                t.routing, key, headers, payload
            FROM taken RETURNING partition
        )
        SELECT array_agg(e + coalesce(count, 0) ORDER BY n) INTO t.ends FROM unnest(t.ends) WITH ORDINALITY u (e, n)
        LEFT JOIN (SELECT partition + 1 AS n, count(*) FROM stored GROUP BY 1) c USING (n);
    END IF;
    RETURN procession_log_save(t);
END
$$;

-- Whether a tick after the state `t` has something to do.
CREATE OR REPLACE FUNCTION procession_log_has_work(t procession_log_ticks, p_origin TEXT) RETURNS BOOLEAN LANGUAGE plpgsql AS $$
BEGIN
    RETURN t.origin <> p_origin OR t.server IS DISTINCT FROM pg_postmaster_start_time() OR t.page_id IS NOT NULL
        OR EXISTS (SELECT FROM pg_current_snapshot() s,
            procession_log_ended(t, pg_snapshot_xmax(s)::TEXT::BIGINT, ARRAY(SELECT pg_snapshot_xip(s)::TEXT::BIGINT), 1));
END
$$;

-- Appends records behind every staged one that is committed. Returns the ends after them, from which the caller
-- derives their offsets; a repeat returns the same. Returns NULL, and appends nothing, if the routing epoch has changed
-- or staged records are left.
CREATE OR REPLACE FUNCTION procession_log_append(
    p_log INT, p_writer UUID, p_number BIGINT, p_routing INT,
    p_partitions INT[], p_timestamps BIGINT[], p_keys BYTEA[], p_headers BYTEA[], p_payloads BYTEA[])
RETURNS BIGINT[] LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    t procession_log_ticks := procession_log_lock(p_log);
    -- A page may complete an older snapshot, which lacks the commits since.
    v_was_paging BOOLEAN := t.next_below IS NOT NULL;
    v_last procession_log_appends;
BEGIN
    SELECT * INTO v_last FROM procession_log_appends WHERE writer = p_writer ORDER BY number DESC LIMIT 1;
    IF v_last.number = p_number THEN
        RETURN v_last.ends;
    ELSIF v_last.number > p_number THEN
        RAISE 'the writer has stored a later batch' USING ERRCODE = '55000';
    END IF;
    t := procession_log_tick(p_log);
    IF v_was_paging OR t.page_id IS NOT NULL OR t.routing <> p_routing THEN
        RETURN NULL;
    END IF;
    t := procession_log_begin_write(t);
    WITH stored AS (
        INSERT INTO procession_log_records
        SELECT t.ends[p + 1] + row_number() OVER (PARTITION BY p ORDER BY n) - 1, t.time_ms, coalesce(at, t.time_ms), p_log, p,
            t.routing, key, headers, payload
        FROM unnest(p_partitions, p_timestamps, p_keys, p_headers, p_payloads) WITH ORDINALITY r (p, at, key, headers, payload, n)
        RETURNING partition, procession_log_size(key, headers, payload) AS size
    )
    SELECT array_agg(e + coalesce(count, 0) ORDER BY n), t.bytes + coalesce(sum(size), 0) INTO t.ends, t.bytes
    FROM unnest(t.ends) WITH ORDINALITY u (e, n)
    LEFT JOIN (SELECT partition + 1 AS n, count(*), sum(size) AS size FROM stored GROUP BY 1) c USING (n);
    t := procession_log_save(t);
    DELETE FROM procession_log_appends WHERE writer = p_writer AND number = v_last.number;
    INSERT INTO procession_log_appends VALUES (p_writer, p_number, procession_log_now(), t.ends);
    RETURN t.ends;
END
$$;

-- 6. Reading

-- The first records from an offset on, in the segments that have tables.
CREATE FUNCTION procession_log_old_records(p_log INT, p_partition INT, p_from BIGINT, p_limit BIGINT)
RETURNS SETOF procession_log_records LANGUAGE plpgsql STABLE AS $$
DECLARE
    s procession_log_segments;
    v_found BIGINT;
BEGIN
    SELECT * INTO s FROM procession_log_segments
    WHERE log = p_log AND coalesce(starts[p_partition + 1], 0) <= p_from ORDER BY segment DESC LIMIT 1;
    WHILE s.has_table AND p_limit > 0 LOOP
        RETURN QUERY EXECUTE format('SELECT "offset", time_ms, timestamp_ms, $1, partition, routing, key, headers, payload
            FROM procession_log_%s_%s WHERE partition = $2 AND "offset" >= $3 ORDER BY "offset" LIMIT $4', p_log, s.segment)
        USING p_log, p_partition, p_from, p_limit;
        GET DIAGNOSTICS v_found = ROW_COUNT;
        p_limit := p_limit - v_found;
        SELECT * INTO s FROM procession_log_segments WHERE log = p_log AND segment = s.segment + 1;
    END LOOP;
EXCEPTION WHEN undefined_table THEN
    RAISE 'a segment was dropped during the read' USING ERRCODE = '40001';
END
$$;

-- The first records from an offset on. `s` is the log's oldest segment.
CREATE FUNCTION procession_log_records_from(s procession_log_segments, p_partition INT, p_from BIGINT, p_limit BIGINT)
RETURNS SETOF procession_log_records LANGUAGE sql STABLE AS $$
    (SELECT * FROM procession_log_old_records(s.log, p_partition, p_from, p_limit) WHERE s.has_table)
    UNION ALL
    (SELECT * FROM procession_log_records WHERE log = s.log AND partition = p_partition AND "offset" >= p_from ORDER BY "offset")
    LIMIT p_limit
$$;

-- Returns the records of each request, and then a row without `routing`, whose offset is the next to read. In that
-- row, the times are the partition's earliest offset and its end; the end is NULL if it does not exist.
CREATE OR REPLACE FUNCTION procession_log_read(
    p_log INT, p_partitions INT[], p_froms BIGINT[], p_records BIGINT[], p_bytes BIGINT[],
    p_records_left BIGINT, p_bytes_left BIGINT)
RETURNS TABLE ("offset" BIGINT, routing INT, time_ms BIGINT, timestamp_ms BIGINT, key BYTEA, headers BYTEA, payload BYTEA)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
SET enable_sort = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_ends BIGINT[] := (procession_log_state(p_log)).ends;
    v_oldest procession_log_segments;
    v_total BIGINT := 0;
    v_count BIGINT; v_bytes BIGINT; v_size BIGINT; v_next BIGINT; v_limit BIGINT;
    p INT;
BEGIN
    SELECT * INTO v_oldest FROM procession_log_segments WHERE log = p_log ORDER BY segment LIMIT 1;
    FOR n IN 1 .. cardinality(p_partitions) LOOP
        p := p_partitions[n] + 1; v_next := p_froms[n]; v_count := 0; v_bytes := 0;
        v_limit := least(greatest(p_records[n], 1), greatest(p_records_left, 1) - v_total);
        <<request>>
        BEGIN
            EXIT request WHEN (v_limit > 0 AND v_next BETWEEN coalesce(v_oldest.starts[p], 0) AND v_ends[p] - 1) IS NOT TRUE;
            FOR "offset", routing, time_ms, timestamp_ms, key, headers, payload IN
                SELECT r."offset", r.routing, r.time_ms, r.timestamp_ms, r.key, r.headers, r.payload
                FROM procession_log_records_from(v_oldest, p - 1, v_next, v_limit) r
            LOOP
                v_size := coalesce(length(key), 0) + length(headers) + coalesce(length(payload), 0);
                EXIT request WHEN v_count > 0 AND v_bytes + v_size > p_bytes[n] OR v_total > 0 AND v_size > p_bytes_left;
                RETURN NEXT;
                v_next := "offset" + 1; v_count := v_count + 1; v_total := v_total + 1;
                v_bytes := v_bytes + v_size; p_bytes_left := p_bytes_left - v_size;
            END LOOP;
            IF v_count < v_limit THEN
                v_next := v_ends[p];
            END IF;
        END;
        "offset" := v_next; time_ms := coalesce(v_oldest.starts[p], 0); timestamp_ms := v_ends[p];
        routing := NULL; key := NULL; headers := NULL; payload := NULL;
        RETURN NEXT;
    END LOOP;
END
$$;

-- The first offset at or after a time in each partition, or its end. Without a time, its earliest offset.
CREATE OR REPLACE FUNCTION procession_log_find(p_log INT, p_time_ms BIGINT) RETURNS BIGINT[]
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
SET enable_sort = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_offsets BIGINT[] := (procession_log_state(p_log)).ends;
    v_oldest procession_log_segments;
    v_low BIGINT; v_high BIGINT; v_middle BIGINT; v_found BIGINT; v_time_ms BIGINT;
BEGIN
    SELECT * INTO v_oldest FROM procession_log_segments WHERE log = p_log ORDER BY segment LIMIT 1;
    FOR p IN 1 .. cardinality(v_offsets) LOOP
        v_low := coalesce(v_oldest.starts[p], 0);
        IF p_time_ms IS NULL THEN
            v_offsets[p] := v_low;
        END IF;
        -- A binary search, because the times in a partition never decrease.
        v_high := v_offsets[p];
        WHILE v_low < v_high LOOP
            v_middle := (v_low + v_high) / 2;
            SELECT "offset", time_ms INTO v_found, v_time_ms FROM procession_log_records_from(v_oldest, p - 1, v_middle, 1);
            IF v_time_ms < p_time_ms THEN
                v_low := v_found + 1;
            ELSE
                v_high := v_middle;
                v_offsets[p] := coalesce(v_found, v_offsets[p]);
            END IF;
        END LOOP;
    END LOOP;
    RETURN v_offsets;
END
$$;

-- 7. Retention and housekeeping

-- The segments that the log's limits would remove, oldest first. The newest always stays.
CREATE FUNCTION procession_log_expired(p_log INT) RETURNS TABLE (segment BIGINT, starts BIGINT[], ends BIGINT[], bytes BIGINT)
LANGUAGE sql STABLE AS $$
    SELECT segment, starts, ends, bytes_after - bytes_before FROM (
        SELECT *, lead(starts) OVER w AS ends, lead(time_ms) OVER w AS newest_ms, lead(bytes_before) OVER w AS bytes_after
        FROM procession_log_segments WHERE log = p_log WINDOW w AS (ORDER BY segment)
    ) s
    WHERE newest_ms <= (SELECT procession_log_now() - retain_ms FROM procession_logs WHERE id = p_log)
        OR bytes_after <= (SELECT (procession_log_state(id)).bytes - retain_bytes FROM procession_logs WHERE id = p_log)
    ORDER BY segment
$$;

-- The subscriptions that have not finished a range. One has finished nothing in a partition that it has not claimed yet.
CREATE FUNCTION procession_log_unfinished(p_log INT, p_starts BIGINT[], p_ends BIGINT[]) RETURNS SETOF BYTEA
LANGUAGE sql STABLE AS $$
    SELECT DISTINCT s.subscription FROM (
        SELECT DISTINCT log, subscription FROM procession_log_progress
        WHERE log = (SELECT uuid FROM procession_logs WHERE id = p_log) AND progress IS NOT NULL) s
    CROSS JOIN unnest(p_starts, p_ends) WITH ORDINALITY u (low, high, n)
    LEFT JOIN procession_log_progress p
        ON (p.log, p.subscription, p.partition) = (s.log, s.subscription, n - 1) AND p.progress IS NOT NULL
    WHERE greatest(p.next, low, 0) < high
$$;

-- Moves the earliest offsets past the oldest segment if retention allows it, and returns whether it did.
CREATE OR REPLACE FUNCTION procession_log_trim(p_log INT) RETURNS BOOLEAN
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_oldest RECORD;
BEGIN
    SELECT * INTO v_oldest FROM procession_log_expired(p_log) LIMIT 1;
    IF NOT FOUND THEN
        RETURN false;
    ELSIF NOT (SELECT trim_unfinished FROM procession_logs WHERE id = p_log)
        AND EXISTS (SELECT FROM procession_log_unfinished(p_log, v_oldest.starts, v_oldest.ends))
    THEN
        RETURN false;
    END IF;
    WITH removed AS (DELETE FROM procession_log_segments WHERE log = p_log AND segment = v_oldest.segment RETURNING *)
    INSERT INTO procession_log_removals
    SELECT log, segment, n - 1, has_table, coalesce(low, 0), high
    FROM removed, unnest(v_oldest.starts, v_oldest.ends) WITH ORDINALITY u (low, high, n) WHERE coalesce(low, 0) < high;
    RETURN true;
END
$$;

-- Deletes up to 10,000 rows or 8 MiB that retention has removed, and returns whether there were any.
CREATE FUNCTION procession_log_purge(p_log INT) RETURNS BOOLEAN LANGUAGE plpgsql SET enable_sort = off AS $$
DECLARE
    r procession_log_removals;
    v_rows_left BIGINT := 10000;
    v_bytes_left BIGINT := 8388608;
    v_table TEXT; v_rows BIGINT; v_bytes BIGINT; v_last BIGINT;
BEGIN
    FOR r IN SELECT * FROM procession_log_removals WHERE log = p_log ORDER BY segment, partition LIMIT 100 LOOP
        v_table := CASE WHEN r.has_table THEN format('procession_log_%s_%s', p_log, r.segment) ELSE 'procession_log_records' END;
        EXECUTE format('WITH page AS (
                SELECT * FROM (
                    SELECT ctid AS place, "offset", size, sum(size) OVER (ORDER BY "offset" ROWS UNBOUNDED PRECEDING) AS total
                    FROM %1$s, LATERAL (SELECT procession_log_size(key, headers, payload)) s (size)
                    WHERE %2$s AND partition = $2 AND "offset" >= $3 AND "offset" < $4 ORDER BY "offset" LIMIT $5
                ) rows WHERE total - size < $6
            ), deleted AS (DELETE FROM %1$s WHERE ctid = ANY (ARRAY(SELECT place FROM page)))
            SELECT count(*), coalesce(max(total), 0), max("offset") FROM page',
            v_table, CASE WHEN r.has_table THEN 'true' ELSE 'log = $1' END)
        INTO v_rows, v_bytes, v_last USING p_log, r.partition, r.low, r.high, v_rows_left, v_bytes_left;
        v_rows_left := v_rows_left - v_rows; v_bytes_left := v_bytes_left - v_bytes;
        IF v_rows_left <= 0 OR v_bytes_left <= 0 THEN
            UPDATE procession_log_removals SET low = v_last + 1 WHERE (log, segment, partition) = (r.log, r.segment, r.partition);
            RETURN true;
        END IF;
        DELETE FROM procession_log_removals WHERE (log, segment, partition) = (r.log, r.segment, r.partition);
    END LOOP;
    RETURN FOUND;
END
$$;

-- Once a minute, deletes the rows of all logs' keys and writers that are no longer needed. Returns whether more are left.
CREATE FUNCTION procession_log_sweep() RETURNS BOOLEAN LANGUAGE plpgsql AS $$
DECLARE
    v_page CONSTANT INT := 5000;
    v_now BIGINT := procession_log_now();
    s RECORD;
    v_deleted BIGINT;
BEGIN
    SELECT *, age(xmin) AS age INTO s FROM procession_log_sweeps;
    IF NOT FOUND OR abs(v_now - s.time_ms) < 60000 THEN
        RETURN false;
    END IF;
    -- While a snapshot retains the rows that the last sweep deleted, another would scan them again and free no space.
    IF s.log IS NULL AND abs(v_now - s.time_ms) < 3600000 AND EXISTS (
        SELECT FROM pg_stat_activity WHERE age(backend_xmin) > s.age AND (datname = current_database()) IS NOT FALSE
        UNION ALL SELECT FROM pg_replication_slots WHERE age(xmin) > s.age)
    THEN
        RETURN false;
    END IF;
    SELECT * INTO s FROM procession_log_sweeps WHERE time_ms = s.time_ms FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    IF s.log IS NULL THEN
        -- A writer repeats an append for 30 s.
        DELETE FROM procession_log_appends WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM procession_log_appends WHERE time_ms < v_now - 600000 LIMIT v_page FOR UPDATE SKIP LOCKED));
        GET DIAGNOSTICS v_deleted = ROW_COUNT;
        IF v_deleted = v_page THEN
            RETURN true;
        END IF;
        s.log := (SELECT min(id) FROM procession_logs);
    END IF;
    -- A key's row is needed only while it is locked. Some are kept, so that a small set of keys causes no churn.
    v_deleted := 0;
    WHILE s.log IS NOT NULL AND v_deleted = 0 LOOP
        IF s.hash IS NULL THEN
            s.hash := (SELECT hash FROM procession_log_keys WHERE log = s.log ORDER BY hash OFFSET 20000 LIMIT 1);
        END IF;
        WITH deleted AS (
            DELETE FROM procession_log_keys WHERE ctid = ANY (ARRAY(
                SELECT ctid FROM procession_log_keys WHERE log = s.log AND hash > s.hash
                ORDER BY hash LIMIT v_page FOR UPDATE SKIP LOCKED))
            RETURNING hash
        )
        SELECT count(*), max(hash) INTO v_deleted, s.hash FROM deleted;
        IF v_deleted < v_page THEN
            s.log := (SELECT min(id) FROM procession_logs WHERE id > s.log); s.hash := NULL;
        END IF;
    END LOOP;
    UPDATE procession_log_sweeps SET log = s.log, hash = s.hash, time_ms = CASE WHEN s.log IS NULL THEN v_now ELSE time_ms END;
    RETURN s.log IS NOT NULL;
END
$$;

-- Does one step of housekeeping, and returns whether more may be left. Each step is a short transaction.
CREATE OR REPLACE FUNCTION procession_log_maintain(p_log INT) RETURNS BOOLEAN
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    t procession_log_ticks := procession_log_state(p_log);
    l procession_logs;
BEGIN
    -- One process at a time.
    IF NOT pg_try_advisory_xact_lock('procession_logs'::regclass::oid::INT, -p_log) THEN
        RETURN false;
    END IF;
    IF procession_log_purge(p_log) THEN
        RETURN true;
    END IF;
    SELECT * INTO l FROM procession_logs WHERE id = p_log;
    IF num_nonnulls(l.retain_ms, l.retain_bytes) > 0 THEN
        IF procession_log_trim(p_log) THEN
            RETURN true;
        END IF;
        -- The newest segment is never removed, so a quiet log needs a new one.
        IF EXISTS (SELECT FROM procession_log_segments WHERE log = p_log AND segment = t.segment
            AND time_ms < procession_log_now() - l.retain_ms / 4 AND bytes_before < t.bytes)
        THEN
            PERFORM procession_log_save(procession_log_begin_segment(procession_log_lock(p_log)));
        END IF;
    END IF;
    RETURN procession_log_sweep();
END
$$;

-- Deletes a log with its records and the progress of its subscriptions. Only the owner of the tables may call it.
CREATE OR REPLACE FUNCTION procession_log_drop(p_name TEXT) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    l procession_logs;
    v_table NAME;
BEGIN
    SELECT * INTO l FROM procession_logs WHERE name = p_name;
    IF NOT FOUND THEN
        RAISE 'log % does not exist', quote_nullable(p_name) USING ERRCODE = '42704';
    END IF;
    -- Waits for housekeeping.
    PERFORM pg_advisory_xact_lock('procession_logs'::regclass::oid::INT, -l.id);
    PERFORM procession_log_lock(l.id);
    FOR v_table IN SELECT name FROM procession_log_objects() WHERE name ~ format('^procession_log_%s_\d+$', l.id) LOOP
        EXECUTE format('DELETE FROM %I', v_table);
    END LOOP;
    DELETE FROM procession_logs WHERE id = l.id;
    DELETE FROM procession_log_records WHERE log = l.id;
    DELETE FROM procession_log_segments WHERE log = l.id;
    DELETE FROM procession_log_removals WHERE log = l.id;
    DELETE FROM procession_log_ticks WHERE log = l.id;
    DELETE FROM procession_log_resizes WHERE log = l.id;
    DELETE FROM procession_log_progress WHERE log = l.uuid;
    -- Includes the rows of sends that were open while another log was dropped.
    DELETE FROM procession_log_keys WHERE log NOT IN (SELECT id FROM procession_logs);
    DELETE FROM procession_log_staged WHERE log NOT IN (SELECT id FROM procession_logs);
END
$$;

-- Drops up to 500 segment tables that retention has emptied, and returns their number. Only their owner may call it.
CREATE FUNCTION procession_log_drop_empty_segments() RETURNS INT
LANGUAGE plpgsql SET search_path FROM CURRENT SET lock_timeout = '10s' AS $$
DECLARE
    v_table TEXT;
    v_count INT := 0;
BEGIN
    FOR v_table IN
        SELECT name::TEXT FROM procession_log_objects() WHERE name ~ '^procession_log_\d+_\d+$'
        EXCEPT SELECT format('procession_log_%s_%s', log, segment) FROM procession_log_segments
        EXCEPT SELECT format('procession_log_%s_%s', log, segment) FROM procession_log_removals
        LIMIT 500
    LOOP
        EXECUTE format('DROP TABLE %I', v_table);
        v_count := v_count + 1;
    END LOOP;
    RETURN v_count;
END
$$;

SELECT procession_log_adopt(VARIADIC ARRAY(SELECT 'procession_log_' || unnest('{
    records, removals, sweeps, staged, ids, ids_checked, keep_pages, objects, adopt, next_id, set_xid, save, begin_segment,
    begin_write, size, ended, page_start, page, old_records, records_from, expired, unfinished, purge, sweep,
    drop_empty_segments}'::TEXT[])));

INSERT INTO procession_log_migrations VALUES (4);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
