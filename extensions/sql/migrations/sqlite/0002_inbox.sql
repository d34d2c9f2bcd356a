-- The newest claim of each partition.
CREATE TABLE procession_inbox_partitions (
    subscription TEXT NOT NULL,
    log_id BLOB NOT NULL,
    partition_id BIGINT NOT NULL,
    epoch BIGINT NOT NULL,
    -- The marks of records below this offset may have been pruned.
    pruned_below BIGINT NOT NULL DEFAULT 0,
    PRIMARY KEY (subscription, log_id, partition_id)
);

-- One mark for each applied event.
CREATE TABLE procession_inbox (
    -- Grows in the order in which events are applied.
    serial INTEGER PRIMARY KEY,
    subscription TEXT NOT NULL,
    -- 'e' and an event id, 'h' and the SHA-256 of a long event id, or 'r' and a record id.
    id BLOB NOT NULL,
    -- The record that was applied.
    log_id BLOB NOT NULL,
    partition_id BIGINT NOT NULL,
    applied_offset BIGINT NOT NULL,
    -- The newest record of that partition with this id, and the Unix time at which it was handled.
    last_offset BIGINT NOT NULL,
    seen_at_ms BIGINT NOT NULL,
    UNIQUE (subscription, id)
);

INSERT INTO procession_migrations VALUES (2);
