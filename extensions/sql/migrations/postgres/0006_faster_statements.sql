-- Marks one record like procession_inbox_mark, without its arrays and its result set. Returns the offset if it is new.
CREATE FUNCTION procession_inbox_mark_one(
    p_subscription TEXT, p_log BYTEA, p_partition BIGINT, p_epoch BIGINT, p_id BYTEA, p_offset BIGINT, p_now_ms BIGINT)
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
    INSERT INTO procession_inbox (subscription, id, log_id, partition_id, applied_offset, last_offset, seen_at_ms)
    SELECT p_subscription, p_id, p_log, p_partition, p_offset, p_offset, p_now_ms
    WHERE NOT EXISTS (
        SELECT FROM procession_inbox_partitions
        WHERE (subscription, log_id, partition_id) = (p_subscription, p_log, p_partition) AND epoch > p_epoch)
    ON CONFLICT (subscription, id) DO NOTHING;
    RETURN CASE WHEN FOUND THEN p_offset END;
END
$$;

-- The functions below take a set of ids as the ascending bounds of its runs: {1, 4, 9, 10} is 1, 2, 3 and 9. An id is
-- in the set if `width_bucket`, a binary search, finds an odd number of bounds at or below it.

-- Parameters: outbox, queue, most rows, most bytes, the set of ids to leave out. The last row may exceed the bytes.
CREATE FUNCTION procession_outbox_page(TEXT, BYTEA, BIGINT, BIGINT, BIGINT[])
RETURNS TABLE (
    id BIGINT, sequence BIGINT, enqueued_at_ms BIGINT, timestamp_ms BIGINT, key BYTEA, headers BYTEA, payload BYTEA,
    held BIGINT
)
LANGUAGE sql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
    SELECT id, sequence, enqueued_at_ms, timestamp_ms, key, headers, payload,
        CASE WHEN $2 = '' AND EXISTS (SELECT FROM procession_outbox_holds WHERE outbox = $1) THEN
            (SELECT h.id FROM procession_outbox_holds h WHERE h.outbox = $1 AND h.key_hash = page.key_hash)
        END
    FROM (
        SELECT *, sum(size) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING) - size AS bytes_before
        FROM (
            SELECT id, sequence, enqueued_at_ms, timestamp_ms, key_hash, key, headers, payload,
                length(key) + length(headers) + coalesce(length(payload), 0) AS size
            FROM procession_outbox WHERE outbox = $1 AND queue = $2 AND width_bucket(id, $5) % 2 = 0
            ORDER BY id LIMIT $3
        ) head
    ) page
    WHERE bytes_before < $4 ORDER BY id
$$;

-- Parameters: outbox, queue, a set of ids, and the latest time at which one of them was enqueued. The time protects a
-- new row that reuses an id after a failover has lost the original.
CREATE FUNCTION procession_outbox_delete_runs(TEXT, BYTEA, BIGINT[], BIGINT) RETURNS void
LANGUAGE sql SET enable_seqscan = off SET jit = off AS $$
    DELETE FROM procession_outbox WHERE outbox = $1 AND queue = $2 AND enqueued_at_ms <= $4
        AND id >= $3[1] AND id < $3[cardinality($3)] AND width_bucket(id, $3) % 2 = 1
$$;

-- The functions that these replace stay, so that a relay of the previous release can finish its term.

INSERT INTO procession_migrations VALUES (6);
