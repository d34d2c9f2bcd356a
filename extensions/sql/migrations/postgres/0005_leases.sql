-- The newest lease of each group that worker processes have run.
CREATE TABLE procession_inbox_leases (
    subscription TEXT COLLATE "C" NOT NULL,
    -- The SHA-256 of the log's id, the partition and the key.
    group_id BYTEA NOT NULL,
    epoch BIGINT NOT NULL,
    serial BIGINT NOT NULL,
    seen_at_ms BIGINT NOT NULL,
    PRIMARY KEY (subscription, group_id)
);

-- Returns the serial if this is the group's newest lease, which it then stays until the transaction ends.
CREATE FUNCTION procession_inbox_hold_lease(p_subscription TEXT, p_group BYTEA, p_epoch BIGINT, p_serial BIGINT)
RETURNS SETOF BIGINT LANGUAGE plpgsql SET lock_timeout = '10s' AS $$
BEGIN
    -- Lets a newer lease find this transaction in pg_locks. No partition has the number -1.
    PERFORM pg_advisory_xact_lock_shared(procession_inbox_lock(p_subscription, p_group, -1));
    RETURN QUERY
    SELECT serial FROM procession_inbox_leases
    WHERE (subscription, group_id) = (p_subscription, p_group) AND (epoch, serial) = (p_epoch, p_serial) FOR SHARE;
END
$$;

-- Stores a lease once no transaction of an older one is open. It terminates the transactions that stay open for a
-- second. Stores nothing if some remain, or if the stored lease is not older.
CREATE FUNCTION procession_inbox_raise_lease(
    p_subscription TEXT, p_group BYTEA, p_epoch BIGINT, p_serial BIGINT, p_now_ms BIGINT)
RETURNS VOID LANGUAGE plpgsql SET lock_timeout = '1s' AS $$
DECLARE
    lock_key BIGINT := procession_inbox_lock(p_subscription, p_group, -1);
BEGIN
    -- The commit of the turn's own transaction makes this one durable.
    SET LOCAL synchronous_commit = off;
    FOR round IN 1..5 LOOP
        -- A late call must not disturb the present holder.
        EXIT WHEN EXISTS (
            SELECT FROM procession_inbox_leases
            WHERE (subscription, group_id) = (p_subscription, p_group) AND (epoch, serial) >= (p_epoch, p_serial));
        BEGIN
            IF round > 1 THEN
                PERFORM pg_terminate_backend(pid) FROM pg_locks
                WHERE locktype = 'advisory' AND granted AND mode = 'ShareLock' AND objsubid = 1
                    AND (classid::bigint << 32 | objid::bigint) = lock_key
                    AND database = (SELECT oid FROM pg_database WHERE datname = current_database());
            END IF;
        EXCEPTION WHEN insufficient_privilege THEN
            NULL;
        END;
        BEGIN
            PERFORM pg_advisory_xact_lock(lock_key);
        EXCEPTION WHEN lock_not_available THEN
            CONTINUE;
        END;
        INSERT INTO procession_inbox_leases AS stored VALUES (p_subscription, p_group, p_epoch, p_serial, p_now_ms)
        ON CONFLICT (subscription, group_id) DO UPDATE SET epoch = p_epoch, serial = p_serial, seen_at_ms = p_now_ms
        WHERE (stored.epoch, stored.serial) < (p_epoch, p_serial);
        RETURN;
    END LOOP;
END
$$;

INSERT INTO procession_migrations VALUES (5);
