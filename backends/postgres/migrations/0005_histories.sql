-- Keeps what was read from a lost history out of its successor. Apply this file in one transaction.

-- The additions go into the schema of the existing tables, and the functions keep this path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_logs'::regclass;

-- Changes when a standby is promoted, or a dump or a marked copy is restored.
CREATE OR REPLACE FUNCTION procession_log_origin() RETURNS TEXT LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    v_history TEXT;
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby; connect to the primary' USING ERRCODE = '25006';
    END IF;
    BEGIN
        v_history := (pg_control_system()).system_identifier || '/' || left(pg_walfile_name(pg_current_wal_lsn()), 8);
    EXCEPTION WHEN object_not_in_prerequisite_state OR feature_not_supported OR insufficient_privilege THEN
        -- Some managed servers refuse these functions. Any restart may then be a promotion.
        v_history := procession_log_started();
    END;
    -- Neon keeps timeline 1, and names its own timelines in a setting.
    RETURN concat_ws('/', v_history, nullif(current_setting('neon.timeline_id', true), ''),
        'procession_logs'::regclass::oid, (SELECT count(*) FROM procession_log_restores));
END
$$;

-- The server's start time in microseconds.
CREATE FUNCTION procession_log_started() RETURNS BIGINT LANGUAGE sql STABLE AS $$
    SELECT (date_part('epoch', pg_postmaster_start_time()) * 1000000)::BIGINT
$$;

-- The present history, for a later call of procession_log_expect. It returns no set, because the planner would expect a
-- million rows from a join with another, and compile the statement for each call.
CREATE FUNCTION procession_log_here(OUT origin TEXT, OUT started_us BIGINT)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    origin := procession_log_origin();
    started_us := procession_log_started();
END
$$;

-- Whether a client that has seen the tick `p_seen` has seen a state that this database never had.
CREATE FUNCTION procession_log_has_lost(t procession_log_ticks, p_seen BIGINT) RETURNS BOOLEAN LANGUAGE sql IMMUTABLE AS $$
    SELECT t.tick < p_seen OR (p_seen <@ t.skipped) IS TRUE
$$;

-- Fails the statement if the log has lost the tick `p_seen`, or if the history is another. NULL matches any history.
CREATE FUNCTION procession_log_expect(p_log INT, p_seen BIGINT, p_origin TEXT, p_started_us BIGINT) RETURNS BOOLEAN
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    t procession_log_ticks;
BEGIN
    -- The progress of a log that was dropped may still be committed.
    IF EXISTS (SELECT FROM procession_logs WHERE id = p_log) THEN
        t := procession_log_state(p_log);
    END IF;
    IF procession_log_has_lost(t, p_seen) OR p_started_us <> procession_log_started()
        OR p_origin IS NOT NULL AND p_origin <> procession_log_origin()
    THEN
        RAISE 'the database has restarted or failed over since the source of this write was read' USING ERRCODE = 'PR002';
    END IF;
    RETURN true;
END
$$;

-- Moves committed records, and returns the state. Unless it is complete, records that were committed before the call
-- may be left.
CREATE OR REPLACE FUNCTION procession_log_poll(p_log INT, p_seen BIGINT)
RETURNS TABLE (tick BIGINT, routing INT, partitions INT, ends BIGINT[], is_paging BOOLEAN, is_complete BOOLEAN)
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    t procession_log_ticks := procession_log_state(p_log);
    v_has_work BOOLEAN := procession_log_has_work(t, procession_log_origin());
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'this function needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    -- The database is a restored copy, unless taking the lock shows a new origin.
    IF procession_log_has_lost(t, p_seen) THEN
        INSERT INTO procession_log_restores SELECT WHERE procession_log_has_lost(procession_log_lock(p_log), p_seen);
        v_has_work := true;
    END IF;
    is_complete := true;
    IF v_has_work THEN
        is_complete := (procession_log_lock(p_log)).page_id IS NULL;
        t := procession_log_tick(p_log);
    END IF;
    RETURN QUERY SELECT t.tick, t.routing, t.partitions, t.ends, t.page_id IS NOT NULL, is_complete AND t.page_id IS NULL;
END
$$;

SELECT procession_log_adopt(VARIADIC ARRAY(SELECT 'procession_log_' || unnest('{started, here, has_lost, expect}'::TEXT[])));

INSERT INTO procession_log_migrations VALUES (5);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
