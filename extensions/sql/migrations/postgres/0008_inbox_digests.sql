-- This migration only adds, so the previous release keeps working. It can be applied again.

-- The additions go into the schema of the existing tables, which need not be the first of the search path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace::text, true)
FROM pg_class WHERE oid = 'procession_migrations'::regclass;

-- The digest tells apart two records with one id. It is a hash of the key and, for a record id, of the log time. It is
-- NULL in the marks of earlier releases.
DO $$
DECLARE
    previous TEXT := current_setting('lock_timeout');
BEGIN
    -- No row is rewritten, but running turns wait while this waits for its lock, so it lets them pass in between.
    SET LOCAL lock_timeout = '5s';
    FOR attempt IN 1..15 LOOP
        BEGIN
            ALTER TABLE procession_inbox ADD COLUMN IF NOT EXISTS digest BIGINT;
            PERFORM set_config('lock_timeout', previous, true);
            RETURN;
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            PERFORM pg_sleep(1);
        END;
    END LOOP;
    RAISE lock_not_available USING MESSAGE =
        'cannot add a column to procession_inbox, because a long transaction or a backup uses it; migrate again when that has ended';
END
$$;

-- Like the function with seven parameters, and stores the digests.
CREATE OR REPLACE FUNCTION procession_inbox_mark(
    p_subscription TEXT, p_log BYTEA, p_partition BIGINT, p_epoch BIGINT,
    p_ids BYTEA[], p_offsets BIGINT[], p_now_ms BIGINT, p_digests BIGINT[])
RETURNS SETOF BIGINT LANGUAGE plpgsql SET lock_timeout = '10s' AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(procession_inbox_lock(p_subscription, p_log, p_partition));
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        -- The snapshot is older than the lock. This fails if the epoch was raised in between.
        PERFORM FROM procession_inbox_partitions
        WHERE (subscription, log_id, partition_id) = (p_subscription, p_log, p_partition) FOR SHARE;
    END IF;
    RETURN QUERY
    INSERT INTO procession_inbox (subscription, id, log_id, partition_id, applied_offset, last_offset, seen_at_ms, digest)
    SELECT p_subscription, p_ids[i], p_log, p_partition, p_offsets[i], p_offsets[i], p_now_ms, p_digests[i]
    FROM generate_series(1, cardinality(p_ids)) AS i
    WHERE NOT EXISTS (
        SELECT FROM procession_inbox_partitions
        WHERE (subscription, log_id, partition_id) = (p_subscription, p_log, p_partition) AND epoch > p_epoch)
    ON CONFLICT (subscription, id) DO NOTHING
    RETURNING applied_offset;
END
$$;

-- Like the function with seven parameters, and stores the digest.
CREATE OR REPLACE FUNCTION procession_inbox_mark_one(
    p_subscription TEXT, p_log BYTEA, p_partition BIGINT, p_epoch BIGINT, p_id BYTEA, p_offset BIGINT, p_now_ms BIGINT,
    p_digest BIGINT)
RETURNS BIGINT LANGUAGE plpgsql SET lock_timeout = '10s' AS $$
BEGIN
    -- Unlike PERFORM, a condition is evaluated without the executor.
    IF NOT pg_try_advisory_xact_lock_shared(procession_inbox_lock(p_subscription, p_log, p_partition)) THEN
        PERFORM pg_advisory_xact_lock_shared(procession_inbox_lock(p_subscription, p_log, p_partition));
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        -- The snapshot is older than the lock. This fails if the epoch was raised in between.
        PERFORM FROM procession_inbox_partitions
        WHERE (subscription, log_id, partition_id) = (p_subscription, p_log, p_partition) FOR SHARE;
    END IF;
    INSERT INTO procession_inbox (subscription, id, log_id, partition_id, applied_offset, last_offset, seen_at_ms, digest)
    SELECT p_subscription, p_id, p_log, p_partition, p_offset, p_offset, p_now_ms, p_digest
    WHERE NOT EXISTS (
        SELECT FROM procession_inbox_partitions
        WHERE (subscription, log_id, partition_id) = (p_subscription, p_log, p_partition) AND epoch > p_epoch)
    ON CONFLICT (subscription, id) DO NOTHING;
    RETURN CASE WHEN FOUND THEN p_offset END;
END
$$;

INSERT INTO procession_additions VALUES (8) ON CONFLICT DO NOTHING;

SELECT set_config('search_path', current_setting('procession.search_path'), true);
