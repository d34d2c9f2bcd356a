-- The members of subscriptions, and the partitions that they hold under leases. Apply this file in one transaction.

SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', format('%I, pg_temp', current_schema()), true);

-- A row outlasts its lease by a minute, so that a renewal that arrives out of order is ignored.
CREATE TABLE procession_log_members (
    subscription BYTEA,
    id BIGINT,
    -- The number of its last renewal.
    sequence BIGINT NOT NULL,
    renewed_ms BIGINT NOT NULL,
    lease_ms BIGINT NOT NULL,
    origin TEXT NOT NULL,
    name BYTEA NOT NULL,
    process BIGINT NOT NULL,
    is_leaving BOOLEAN NOT NULL,
    -- The logs that it reads, and the number of partitions that it knows of in each.
    logs UUID[] NOT NULL,
    counts INT[] NOT NULL,
    PRIMARY KEY (subscription, id)
) WITH (fillfactor = 50);

-- `author` identifies the handle through which the member claims.
CREATE TABLE procession_log_owners (
    subscription BYTEA, log UUID, partition INT, member BIGINT NOT NULL, author BIGINT NOT NULL,
    PRIMARY KEY (subscription, log, partition)
);

-- When a member first saw each value of procession_log_origin().
CREATE TABLE procession_log_origins (origin TEXT PRIMARY KEY, since_ms BIGINT NOT NULL);
INSERT INTO procession_log_origins VALUES (procession_log_origin(), 0);

CREATE TYPE procession_log_leaseholder AS (
    id BIGINT, name BYTEA, process BIGINT, is_leaving BOOLEAN, left_ms BIGINT, logs UUID[], counts INT[],
    held_logs UUID[], held_partitions INT[]
);

-- The members whose leases have not ended.
CREATE FUNCTION procession_log_leaseholders(p_subscription BYTEA) RETURNS SETOF procession_log_leaseholder
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_now BIGINT := procession_log_now();
    v_origin TEXT := procession_log_origin();
BEGIN
    RETURN QUERY
    SELECT id, name, process, is_leaving, renewed_ms + lease_ms - v_now, logs, counts,
        coalesce(held_logs, '{}'), coalesce(held_partitions, '{}')
    FROM procession_log_members LEFT JOIN (
        SELECT member AS id, array_agg(log ORDER BY log, partition) AS held_logs,
            array_agg(partition ORDER BY log, partition) AS held_partitions
        FROM procession_log_owners WHERE subscription = p_subscription GROUP BY member
    ) held USING (id)
    WHERE subscription = p_subscription AND origin = v_origin AND lease_ms > 0 AND renewed_ms + lease_ms > v_now;
END
$$;

-- Takes the subscription's lock until the transaction ends.
CREATE FUNCTION procession_log_lock_members(p_subscription BYTEA) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT SET lock_timeout = '10s' AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        -- The snapshot would be older than the lock.
        RAISE 'this function needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    IF current_setting('synchronous_commit') = 'off' THEN
        -- A crash must not take a lease back.
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    PERFORM pg_advisory_xact_lock(
        'procession_log_members'::regclass::oid::INT, (procession_log_hash(p_subscription) % 2147483648)::INT);
END
$$;

-- Adds a member or renews its lease, and returns all members. The arrays `p_logs_of`, `p_partitions` and `p_wanted`
-- list the partitions that it holds or, where `p_wanted` is true, asks for. It releases all others.
CREATE FUNCTION procession_log_renew(
    p_subscription BYTEA, p_id BIGINT, p_author BIGINT, p_sequence BIGINT, p_lease_ms BIGINT, p_name BYTEA,
    p_process BIGINT, p_is_leaving BOOLEAN, p_logs UUID[], p_counts INT[],
    p_logs_of UUID[], p_partitions INT[], p_wanted BOOLEAN[])
RETURNS SETOF procession_log_leaseholder LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off AS $$
DECLARE
    v_origin TEXT := procession_log_origin();
    v_now BIGINT;
    v_sequence BIGINT;
    v_shift_ms BIGINT;
BEGIN
    PERFORM procession_log_lock_members(p_subscription);
    v_now := procession_log_now();
    SELECT max(sequence) FILTER (WHERE id = p_id), v_now - max(renewed_ms) INTO v_sequence, v_shift_ms
    FROM procession_log_members WHERE subscription = p_subscription;
    IF v_sequence >= p_sequence THEN
        RETURN;
    END IF;

    -- Members renew twice a second. If none has for longer, the server was down or its clock has jumped, and that time
    -- does not count. A new member cannot tell this from a subscription whose members have died.
    IF v_shift_ms > 0 THEN
        v_shift_ms := greatest(v_shift_ms - least(p_lease_ms / 2, 1000), 0);
    END IF;
    IF v_sequence IS NOT NULL AND v_shift_ms <> 0 THEN
        UPDATE procession_log_members SET renewed_ms = renewed_ms + v_shift_ms WHERE subscription = p_subscription;
    END IF;

    DELETE FROM procession_log_owners WHERE subscription = p_subscription AND member NOT IN (
        SELECT id FROM procession_log_members
        WHERE subscription = p_subscription AND origin = v_origin AND (id = p_id OR renewed_ms + lease_ms > v_now));
    DELETE FROM procession_log_members WHERE subscription = p_subscription AND renewed_ms + lease_ms < v_now - 60000;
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

    INSERT INTO procession_log_members
    VALUES (p_subscription, p_id, p_sequence, v_now, p_lease_ms, v_origin, p_name, p_process, p_is_leaving, p_logs, p_counts)
    ON CONFLICT (subscription, id) DO UPDATE SET sequence = p_sequence, renewed_ms = v_now, lease_ms = p_lease_ms,
        origin = v_origin, is_leaving = p_is_leaving, logs = p_logs, counts = p_counts;
    RETURN QUERY SELECT * FROM procession_log_leaseholders(p_subscription);
END
$$;

-- Frees a member's partitions, and ignores its renewals from now on.
CREATE FUNCTION procession_log_leave(p_subscription BYTEA, p_id BIGINT) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM procession_log_lock_members(p_subscription);
    DELETE FROM procession_log_owners WHERE subscription = p_subscription AND member = p_id;
    UPDATE procession_log_members SET lease_ms = 0, sequence = 9223372036854775807
    WHERE subscription = p_subscription AND id = p_id;
END
$$;

-- Like procession_log_claim, but only if a member of `p_author` holds the partition, or that is NULL. Otherwise a member
-- that was frozen could fence its successor.
CREATE FUNCTION procession_log_claim_as(
    p_author BIGINT, p_log UUID, p_subscription BYTEA, p_partition INT, p_floor BIGINT, p_next BIGINT, p_start BYTEA)
RETURNS TABLE (epoch BIGINT, progress BYTEA) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    -- The row's lock keeps the partition from moving before the claim is committed.
    PERFORM FROM procession_log_owners
    WHERE (subscription, log, partition, author) = (p_subscription, p_log, p_partition, p_author) FOR KEY SHARE;
    IF NOT FOUND AND p_author IS NOT NULL THEN
        RAISE 'the lease of this member has ended, and the partition may have a new owner' USING ERRCODE = '55P03';
    END IF;
    RETURN QUERY SELECT * FROM procession_log_claim(p_log, p_subscription, p_partition, p_floor, p_next, p_start);
END
$$;

REVOKE ALL ON FUNCTION procession_log_leaseholders, procession_log_renew, procession_log_leave, procession_log_claim_as
FROM PUBLIC;

INSERT INTO procession_log_migrations VALUES (2);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
