-- Lets members keep their leases while commits are slow. Apply this file in one transaction.
--
-- It locks no existing table against clients. It can run twice, because restoring older data removes its version.

-- The functions are in the schema of the existing tables, and keep this path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_logs'::regclass;

-- One statement, so that nothing is applied by a client that continues after an error.
DO $migration$ BEGIN
IF (current_setting('procession.search_path', true) <> '') IS NOT TRUE THEN
    RAISE 'apply this file in one transaction, for example with psql -1' USING ERRCODE = '25P01';
END IF;

-- Adds a member or renews its lease, and returns all members. The arrays `p_logs_of`, `p_partitions` and `p_wanted`
-- list the partitions that it holds or, where `p_wanted` is true, asks for. It releases all others. From now on,
-- `p_heartbeat` also renews the lease.
CREATE OR REPLACE FUNCTION procession_log_renew_with(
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
        -- Slow commits look like an outage too. The others keep their heartbeats, or they would all queue for this
        -- lock. Only after the clock went back would a heartbeat's time undo the shift.
        UPDATE procession_log_members m
        SET renewed_ms = l.renewed_ms + v_shift_ms, heartbeat = CASE WHEN v_shift_ms > 0 THEN m.heartbeat END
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
    WHERE id = p_heartbeat AND origin = v_origin AND renewed_ms BETWEEN v_now - p_lease_ms / 2 AND v_now - 50;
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

-- Only members without a heartbeat called it.
DROP FUNCTION IF EXISTS procession_log_renew;

-- The version of tables that were truncated, or restored without their data. It fails if only some were. Each migration
-- replaces this function.
CREATE OR REPLACE FUNCTION procession_log_emptied_version() RETURNS BIGINT
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM procession_log_raise_emptied()
    WHERE EXISTS (SELECT FROM procession_logs) OR EXISTS (SELECT FROM procession_log_ticks);
    RETURN 12;
END
$$;

INSERT INTO procession_log_migrations VALUES (12);
END $migration$;

SELECT set_config('search_path', current_setting('procession.search_path'), true);
