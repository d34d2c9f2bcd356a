-- Makes many idle logs cost about as much as one. Apply this file in one transaction.
--
-- One heartbeat extends the leases of all members of a process that have nothing new to say, and one statement checks
-- all of its logs. No function waits on the server, so an idle process holds no connection of a pooler.

-- The additions go into the schema of the existing tables, and the functions keep this path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_logs'::regclass;

-- 1. Leases

CREATE TABLE procession_log_heartbeats (id BIGINT PRIMARY KEY, renewed_ms BIGINT NOT NULL, origin TEXT NOT NULL)
WITH (fillfactor = 50);

-- The members of some subscriptions, each with the time at which it or its heartbeat last renewed its lease.
CREATE FUNCTION procession_log_leases(p_subscriptions BYTEA[]) RETURNS SETOF procession_log_members LANGUAGE sql STABLE AS $$
    SELECT subscription, m.id, sequence, greatest(m.renewed_ms, h.renewed_ms), lease_ms, m.origin, name, process, is_leaving,
        logs, counts, heartbeat
    FROM procession_log_members m LEFT JOIN procession_log_heartbeats h ON h.id = heartbeat AND lease_ms > 0
    WHERE subscription = ANY (p_subscriptions)
$$;

-- The members of some subscriptions whose leases have not ended.
CREATE FUNCTION procession_log_living(p_subscriptions BYTEA[])
RETURNS TABLE (subscription BYTEA, heartbeat BIGINT, member procession_log_leaseholder)
LANGUAGE plpgsql SET jit = off SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
    v_now BIGINT := procession_log_now();
    v_origin TEXT := procession_log_origin();
BEGIN
    RETURN QUERY
    SELECT subscription, heartbeat, (id, name, process, is_leaving, renewed_ms + lease_ms - v_now, logs, counts,
        coalesce(held_logs, '{}'), coalesce(held_partitions, '{}'))::procession_log_leaseholder
    FROM procession_log_leases(p_subscriptions) LEFT JOIN (
        SELECT subscription, member AS id, array_agg(log) AS held_logs, array_agg(partition) AS held_partitions
        FROM (SELECT * FROM procession_log_owners WHERE subscription = ANY (p_subscriptions)
            ORDER BY subscription, log, partition) owners
        GROUP BY subscription, member
    ) held USING (subscription, id)
    WHERE origin = v_origin AND lease_ms > 0 AND renewed_ms + lease_ms > v_now;
END
$$;

CREATE OR REPLACE FUNCTION procession_log_leaseholders(p_subscription BYTEA) RETURNS SETOF procession_log_leaseholder
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    RETURN QUERY SELECT (member).* FROM procession_log_living(ARRAY[p_subscription]);
END
$$;

-- Adds a member or renews its lease, and returns all members. The arrays `p_logs_of`, `p_partitions` and `p_wanted`
-- list the partitions that it holds or, where `p_wanted` is true, asks for. It releases all others. From now on,
-- `p_heartbeat` also renews the lease.
CREATE FUNCTION procession_log_renew_with(
    p_subscription BYTEA, p_id BIGINT, p_author BIGINT, p_sequence BIGINT, p_lease_ms BIGINT, p_name BYTEA,
    p_process BIGINT, p_is_leaving BOOLEAN, p_logs UUID[], p_counts INT[],
    p_logs_of UUID[], p_partitions INT[], p_wanted BOOLEAN[], p_heartbeat BIGINT)
RETURNS SETOF procession_log_leaseholder LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_origin TEXT := procession_log_origin();
    v_this BYTEA[] := ARRAY[p_subscription];
    v_now BIGINT;
    v_sequence BIGINT;
    v_shift_ms BIGINT;
BEGIN
    PERFORM procession_log_lock_members(p_subscription);
    v_now := procession_log_now();
    -- Before a lease counts as ended, a heartbeat that is in flight commits. A later one finds the partitions gone.
    PERFORM FROM procession_log_heartbeats h JOIN procession_log_members m ON h.id = heartbeat
    WHERE subscription = p_subscription AND lease_ms > 0 AND h.renewed_ms + lease_ms <= v_now FOR SHARE OF h;
    SELECT max(sequence) FILTER (WHERE id = p_id), procession_log_now() - max(renewed_ms) INTO v_sequence, v_shift_ms
    FROM procession_log_leases(v_this);
    IF v_sequence >= p_sequence THEN
        RETURN;
    END IF;

    -- Members renew twice a second. If none has for longer, the server was down or its clock has jumped, and that time
    -- does not count. A new member cannot tell this from a subscription whose members have died.
    IF v_shift_ms > 0 THEN
        v_shift_ms := greatest(v_shift_ms - least(p_lease_ms / 2, 1000), 0);
    END IF;
    IF v_sequence IS NOT NULL AND v_shift_ms <> 0 THEN
        UPDATE procession_log_members m SET renewed_ms = l.renewed_ms + v_shift_ms, heartbeat = NULL
        FROM procession_log_leases(v_this) l WHERE (m.subscription, m.id) = (l.subscription, l.id);
    END IF;

    DELETE FROM procession_log_owners WHERE subscription = p_subscription AND member NOT IN (
        SELECT id FROM procession_log_leases(v_this) WHERE origin = v_origin AND (id = p_id OR renewed_ms + lease_ms > v_now));
    DELETE FROM procession_log_members WHERE subscription = p_subscription AND id IN (
        SELECT id FROM procession_log_leases(v_this) WHERE renewed_ms + lease_ms < v_now - 60000);
    DELETE FROM procession_log_owners WHERE subscription = p_subscription AND member = p_id
        AND (log, partition) NOT IN (SELECT * FROM unnest(p_logs_of, p_partitions));

    -- After a promotion or a restore, the lost history may have granted leases. Nothing is granted until they have ended.
    INSERT INTO procession_log_origins VALUES (v_origin, v_now) ON CONFLICT DO NOTHING;
    IF (SELECT since_ms NOT BETWEEN v_now - p_lease_ms AND v_now + p_lease_ms FROM procession_log_origins WHERE origin = v_origin) THEN
        INSERT INTO procession_log_owners
        SELECT p_subscription, log, partition, p_id, p_author
        FROM unnest(p_logs_of, p_partitions, p_wanted) asked (log, partition, is_wanted) WHERE is_wanted
        ON CONFLICT DO NOTHING;
    END IF;

    -- This counts as a beat too. Otherwise the renewals of many members would make every next beat late. One write
    -- in 50 ms is enough.
    UPDATE procession_log_heartbeats SET renewed_ms = v_now
    WHERE id = p_heartbeat AND origin = v_origin AND renewed_ms BETWEEN v_now - least(p_lease_ms / 2, 1000) AND v_now - 50;
    INSERT INTO procession_log_heartbeats SELECT p_heartbeat, v_now, v_origin WHERE p_heartbeat IS NOT NULL
    ON CONFLICT DO NOTHING;
    IF FOUND THEN
        -- A lease lasts at most a day.
        DELETE FROM procession_log_heartbeats WHERE id IN (
            SELECT id FROM procession_log_heartbeats WHERE renewed_ms < v_now - 90000000 LIMIT 100 FOR UPDATE SKIP LOCKED);
    END IF;
    INSERT INTO procession_log_members VALUES (
        p_subscription, p_id, p_sequence, v_now, p_lease_ms, v_origin, p_name, p_process, p_is_leaving, p_logs, p_counts, p_heartbeat)
    ON CONFLICT (subscription, id) DO UPDATE SET sequence = p_sequence, renewed_ms = v_now, lease_ms = p_lease_ms,
        origin = v_origin, is_leaving = p_is_leaving, logs = p_logs, counts = p_counts, heartbeat = p_heartbeat;
    RETURN QUERY SELECT * FROM procession_log_leaseholders(p_subscription);
END
$$;

-- For members of the previous release, which have no heartbeat.
CREATE OR REPLACE FUNCTION procession_log_renew(
    p_subscription BYTEA, p_id BIGINT, p_author BIGINT, p_sequence BIGINT, p_lease_ms BIGINT, p_name BYTEA,
    p_process BIGINT, p_is_leaving BOOLEAN, p_logs UUID[], p_counts INT[],
    p_logs_of UUID[], p_partitions INT[], p_wanted BOOLEAN[])
RETURNS SETOF procession_log_leaseholder LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    RETURN QUERY SELECT * FROM procession_log_renew_with(p_subscription, p_id, p_author, p_sequence, p_lease_ms, p_name,
        p_process, p_is_leaving, p_logs, p_counts, p_logs_of, p_partitions, p_wanted, NULL);
END
$$;

-- Renews the leases of a heartbeat, and returns the members of some subscriptions. If the last beat is older than
-- `p_gap_ms`, it does nothing: only procession_log_renew_with allows for an outage.
CREATE FUNCTION procession_log_beat(p_heartbeat BIGINT, p_gap_ms BIGINT, p_subscriptions BYTEA[])
RETURNS TABLE (subscription BYTEA, heartbeat BIGINT, member procession_log_leaseholder)
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_origin TEXT := procession_log_origin();
    v_now BIGINT := procession_log_now();
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        -- The snapshot would be older than the row's lock.
        RAISE 'this function needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    IF current_setting('synchronous_commit') = 'off' THEN
        -- A crash must not take a lease back.
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    UPDATE procession_log_heartbeats SET renewed_ms = v_now
    WHERE id = p_heartbeat AND origin = v_origin AND renewed_ms BETWEEN v_now - p_gap_ms AND v_now;
    IF FOUND THEN
        RETURN QUERY SELECT * FROM procession_log_living(p_subscriptions);
    END IF;
END
$$;

-- 2. Logs

-- The positions in `p_logs` of those that have committed records to move, or another state than `p_seen`.
CREATE FUNCTION procession_log_changed(p_logs INT[], p_seen BIGINT[]) RETURNS SETOF INT
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_origin TEXT := procession_log_origin();
    v_below BIGINT := pg_snapshot_xmax(pg_current_snapshot())::TEXT::BIGINT;
    v_running BIGINT[] := ARRAY(SELECT pg_snapshot_xip(pg_current_snapshot())::TEXT::BIGINT);
    -- The ranges of transactions that have ended, so that the rows of open ones are not scanned.
    v_lows BIGINT[] := ARRAY(SELECT x + 1 FROM unnest(0::BIGINT || v_running) x);
    v_highs BIGINT[] := ARRAY(SELECT x - 1 FROM unnest(v_running || v_below) x);
BEGIN
    RETURN QUERY
    SELECT n::INT FROM unnest(p_logs, p_seen) WITH ORDINALITY l (id, seen, n)
    LEFT JOIN LATERAL (SELECT * FROM procession_log_ticks WHERE log = l.id ORDER BY tick DESC LIMIT 1) t ON true
    WHERE t.tick IS DISTINCT FROM seen OR t.origin <> v_origin OR t.server IS DISTINCT FROM pg_postmaster_start_time()
        OR t.page_id IS NOT NULL
        OR EXISTS (
            SELECT FROM (
                SELECT x, x FROM unnest(t.running) x WHERE x <> ALL (v_running)
                UNION ALL SELECT greatest(low, t.below), high FROM unnest(v_lows, v_highs) r (low, high) WHERE high >= t.below
            ) ended (low, high), LATERAL (
                SELECT FROM procession_log_staged WHERE log = l.id AND xid BETWEEN low AND high ORDER BY xid LIMIT 1) rows);
END
$$;

-- Like procession_log_poll, but it only returns the state while another session has the log's lock. One connection
-- serves all logs of a pool, so it must not wait for one of them.
CREATE FUNCTION procession_log_try_poll(p_log INT, p_seen BIGINT)
RETURNS TABLE (tick BIGINT, routing INT, partitions INT, ends BIGINT[], is_paging BOOLEAN, is_complete BOOLEAN)
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    IF pg_try_advisory_xact_lock('procession_logs'::regclass::oid::INT, p_log) THEN
        RETURN QUERY SELECT * FROM procession_log_poll(p_log, p_seen);
    ELSE
        RETURN QUERY SELECT t.tick, t.routing, t.partitions, t.ends, t.page_id IS NOT NULL, false FROM procession_log_state(p_log) t;
    END IF;
END
$$;

-- The positions in `p_logs` of those for which procession_log_maintain may have something to do. The first also stands
-- for the work that all logs share.
CREATE FUNCTION procession_log_due(p_logs INT[]) RETURNS SETOF INT
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN QUERY
    SELECT n::INT FROM (
        SELECT *, min(n) OVER () AS first FROM unnest(p_logs) WITH ORDINALITY u (id, n) JOIN procession_logs USING (id)) l
    WHERE n = first OR EXISTS (SELECT FROM procession_log_removals WHERE log = l.id)
        OR CASE WHEN num_nonnulls(retain_ms, retain_bytes) > 0 THEN (
            -- The newest segment is old enough to be closed, or the second oldest shows that the oldest has expired.
            SELECT EXISTS (SELECT FROM procession_log_segments WHERE log = l.id AND segment = t.segment
                    AND time_ms < procession_log_now() - retain_ms / 4 AND bytes_before < t.bytes)
                OR (SELECT time_ms <= procession_log_now() - retain_ms OR bytes_before <= t.bytes - retain_bytes
                    FROM procession_log_segments WHERE log = l.id ORDER BY segment OFFSET 1 LIMIT 1)
            FROM procession_log_ticks t WHERE log = l.id ORDER BY tick DESC LIMIT 1) END;
END
$$;

SELECT procession_log_adopt(VARIADIC ARRAY(SELECT 'procession_log_' || unnest('{heartbeats, leases, living, renew_with, beat, changed, try_poll, due}'::TEXT[])));

INSERT INTO procession_log_migrations VALUES (6);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
