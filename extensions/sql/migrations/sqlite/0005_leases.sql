-- The newest lease of each group that worker processes have run.
CREATE TABLE procession_inbox_leases (
    subscription TEXT NOT NULL,
    -- The SHA-256 of the log's id, the partition and the key.
    group_id BLOB NOT NULL,
    epoch BIGINT NOT NULL,
    serial BIGINT NOT NULL,
    seen_at_ms BIGINT NOT NULL,
    PRIMARY KEY (subscription, group_id)
);

INSERT INTO procession_migrations VALUES (5);
