-- The newest claim of each partition.
CREATE TABLE procession_inbox_partitions (
    subscription TEXT NOT NULL,
    log_id BYTEA NOT NULL,
    partition_id BIGINT NOT NULL,
    epoch BIGINT NOT NULL,
    -- The marks of records below this offset may have been pruned.
    pruned_below BIGINT NOT NULL DEFAULT 0,
    PRIMARY KEY (subscription, log_id, partition_id)
);

-- One mark for each applied event.
CREATE TABLE procession_inbox (
    -- Grows in the order in which the events of a key are applied. The sequence must keep CACHE 1.
    serial BIGINT GENERATED ALWAYS AS IDENTITY,
    subscription TEXT COLLATE "C" NOT NULL,
    -- 'e' and an event id, 'h' and the SHA-256 of a long event id, or 'r' and a record id.
    id BYTEA NOT NULL,
    -- The record that was applied.
    log_id BYTEA NOT NULL,
    partition_id BIGINT NOT NULL,
    applied_offset BIGINT NOT NULL,
    -- The newest record of that partition with this id, and the Unix time at which it was handled.
    last_offset BIGINT NOT NULL,
    seen_at_ms BIGINT NOT NULL,
    PRIMARY KEY (subscription, id)
);

-- The key of a partition's advisory lock. Turns hold it shared, and a new owner takes it exclusively.
-- The seed separates the inboxes of different schemas.
CREATE FUNCTION procession_inbox_lock(p_subscription TEXT, p_log BYTEA, p_partition BIGINT)
RETURNS BIGINT LANGUAGE sql STABLE AS $$
    SELECT hashtextextended(
        encode(p_log, 'hex') || p_partition::text || ':' || p_subscription,
        'procession_inbox'::regclass::oid::bigint)
$$;

-- Marks the records of a turn, and returns the offsets of the new ones. Marks nothing under an older epoch.
CREATE FUNCTION procession_inbox_mark(
    p_subscription TEXT, p_log BYTEA, p_partition BIGINT, p_epoch BIGINT,
    p_ids BYTEA[], p_offsets BIGINT[], p_now_ms BIGINT)
RETURNS SETOF BIGINT LANGUAGE plpgsql SET lock_timeout = '10s' AS $$
BEGIN
    PERFORM pg_advisory_xact_lock_shared(procession_inbox_lock(p_subscription, p_log, p_partition));
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        -- The snapshot is older than the lock. This fails if the epoch was raised in between.
        PERFORM FROM procession_inbox_partitions
        WHERE (subscription, log_id, partition_id) = (p_subscription, p_log, p_partition) FOR SHARE;
    END IF;
    RETURN QUERY
    INSERT INTO procession_inbox (subscription, id, log_id, partition_id, applied_offset, last_offset, seen_at_ms)
    SELECT p_subscription, p_ids[i], p_log, p_partition, p_offsets[i], p_offsets[i], p_now_ms
    FROM generate_series(1, cardinality(p_ids)) AS i
    WHERE NOT EXISTS (
        SELECT FROM procession_inbox_partitions
        WHERE (subscription, log_id, partition_id) = (p_subscription, p_log, p_partition) AND epoch > p_epoch)
    ON CONFLICT (subscription, id) DO NOTHING
    RETURNING applied_offset;
END
$$;

-- Raises the epoch once no transaction of an older one is open, and returns it. It terminates the transactions
-- that stay open for a second. Returns NULL if some remain, or if the stored epoch is not lower.
CREATE FUNCTION procession_inbox_raise(p_subscription TEXT, p_log BYTEA, p_partition BIGINT, p_epoch BIGINT)
RETURNS BIGINT LANGUAGE plpgsql SET lock_timeout = '1s' AS $$
DECLARE
    lock_key BIGINT := procession_inbox_lock(p_subscription, p_log, p_partition);
    raised BIGINT;
    holder RECORD;
    earlier TEXT[] := '{}';
    holders TEXT[];
BEGIN
    FOR round IN 1..5 LOOP
        -- A late call must not disturb the present owner.
        EXIT WHEN EXISTS (
            SELECT FROM procession_inbox_partitions
            WHERE (subscription, log_id, partition_id) = (p_subscription, p_log, p_partition) AND epoch >= p_epoch);
        IF round > 1 OR NOT pg_try_advisory_xact_lock(lock_key) THEN
            holders := '{}';
            FOR holder IN
                SELECT pid, virtualtransaction FROM pg_locks
                WHERE locktype = 'advisory' AND granted AND mode = 'ShareLock' AND objsubid = 1
                    AND (classid::bigint << 32 | objid::bigint) = lock_key
                    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
            LOOP
                holders := holders || holder.virtualtransaction;
                CONTINUE WHEN holder.virtualtransaction <> ALL (earlier);
                BEGIN
                    PERFORM pg_terminate_backend(holder.pid);
                EXCEPTION WHEN insufficient_privilege THEN
                    NULL;
                END;
            END LOOP;
            earlier := holders;
        END IF;
        BEGIN
            PERFORM pg_advisory_xact_lock(lock_key);
        EXCEPTION WHEN lock_not_available THEN
            CONTINUE;
        END;
        INSERT INTO procession_inbox_partitions AS stored (subscription, log_id, partition_id, epoch)
        VALUES (p_subscription, p_log, p_partition, p_epoch)
        ON CONFLICT (subscription, log_id, partition_id) DO UPDATE SET epoch = p_epoch WHERE stored.epoch < p_epoch
        RETURNING epoch INTO raised;
        RETURN raised;
    END LOOP;
    RETURN NULL;
END
$$;

INSERT INTO procession_migrations VALUES (2);
