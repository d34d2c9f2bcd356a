-- Reports what holds back retention and vacuum. Apply this file in one transaction.

-- The additions go into the schema of the existing tables, and the functions keep this path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_logs'::regclass;

-- The subscriptions that keep expired segments. Segments are removed in order, so each keeps all from its first on.
CREATE FUNCTION procession_log_retention_holds(p_log INT) RETURNS TABLE (subscription BYTEA, bytes BIGINT, has_members BOOLEAN)
LANGUAGE plpgsql AS $$
DECLARE
    l procession_logs;
    s RECORD;
    v_left BYTEA[];
BEGIN
    SELECT * INTO l FROM procession_logs WHERE id = p_log;
    IF NOT FOUND OR l.trim_unfinished OR num_nonnulls(l.retain_ms, l.retain_bytes) = 0 THEN
        RETURN;
    END IF;
    FOR s IN
        SELECT starts, ends, first_value(ends) OVER w AS last_ends, sum(e.bytes) OVER w AS kept
        FROM procession_log_expired(p_log) e WINDOW w AS (ORDER BY segment DESC) ORDER BY segment
    LOOP
        v_left := coalesce(v_left, ARRAY(SELECT procession_log_unfinished(p_log, s.starts, s.last_ends)));
        EXIT WHEN cardinality(v_left) = 0;
        FOR subscription IN SELECT it FROM procession_log_unfinished(p_log, s.starts, s.ends) it WHERE it = ANY (v_left) LOOP
            v_left := array_remove(v_left, subscription);
            bytes := s.kept;
            has_members := EXISTS (SELECT FROM procession_log_leaseholders(subscription) WHERE l.uuid = ANY (logs));
            RETURN NEXT;
        END LOOP;
    END LOOP;
END
$$;

-- What has kept vacuum from removing dead rows for the longest, if that is 5 minutes. `age_ms` is NULL for a slot, a standby
-- and a session whose details the role may not see; those count after 100,000 transactions.
CREATE FUNCTION procession_log_vacuum_hold() RETURNS TABLE (kind TEXT, name TEXT, transactions BIGINT, age_ms BIGINT)
LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY
    SELECT h.kind, h.name, h.age::BIGINT, t.ms FROM (
        -- A transaction id enters the snapshots of all databases, but a snapshot holds only its own.
        SELECT CASE WHEN is_standby THEN 'standby' ELSE 'session' END, pid::TEXT,
            greatest(age(backend_xid), CASE WHEN (datname = current_database()) IS NOT FALSE THEN age(backend_xmin) END),
            CASE WHEN NOT is_standby THEN xact_start END, age(backend_xid)
        FROM pg_stat_activity, LATERAL (SELECT pid IN (SELECT pid FROM pg_stat_replication)) s (is_standby)
        WHERE pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
        UNION ALL
        SELECT 'prepared', gid, age(transaction), prepared, age(transaction) FROM pg_prepared_xacts
        UNION ALL
        SELECT 'slot', slot_name::TEXT, age(xmin), NULL, NULL FROM pg_replication_slots
    ) h (kind, name, age, since, own_age),
        LATERAL (SELECT procession_log_now() - (date_part('epoch', since) * 1000)::BIGINT) t (ms)
    WHERE h.age > 0 AND coalesce(t.ms >= 300000, h.age >= 100000)
    -- Every snapshot is as old as the oldest open transaction, which is the one to name.
    ORDER BY h.age DESC, own_age DESC NULLS LAST, since LIMIT 1;
EXCEPTION WHEN insufficient_privilege THEN
    -- Some servers revoke access to these views.
    RETURN;
END
$$;

-- A row of the kind 'subscription' for each that holds back the log's retention, and at most one for what holds back vacuum.
CREATE FUNCTION procession_log_holds(p_log INT)
RETURNS TABLE (kind TEXT, name BYTEA, bytes BIGINT, has_members BOOLEAN, transactions BIGINT, age_ms BIGINT)
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off AS $$
BEGIN
    RETURN QUERY
    SELECT 'subscription', r.*, NULL::BIGINT, NULL::BIGINT FROM procession_log_retention_holds(p_log) r
    UNION ALL
    SELECT v.kind, convert_to(v.name, 'UTF8'), NULL, NULL, v.transactions, v.age_ms FROM procession_log_vacuum_hold() v
    ORDER BY 2;
END
$$;

SELECT procession_log_adopt('procession_log_retention_holds', 'procession_log_vacuum_hold', 'procession_log_holds');

INSERT INTO procession_log_migrations VALUES (7);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
