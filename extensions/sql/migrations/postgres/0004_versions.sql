-- The last applied version of each key.
CREATE TABLE procession_versions (
    -- SHA-256 of the name and the key, because an index entry has a size limit.
    id BYTEA NOT NULL PRIMARY KEY,
    name TEXT NOT NULL,
    key BYTEA NOT NULL,
    version BIGINT NOT NULL,
    -- The version before the last check, so that one statement can both change and report it.
    previous BIGINT NOT NULL DEFAULT 0,
    -- The number of the key's rows in procession_version_buffer.
    buffered BIGINT NOT NULL DEFAULT 0
);

-- Records that arrived before their predecessors.
CREATE TABLE procession_version_buffer (
    id BYTEA NOT NULL,
    version BIGINT NOT NULL,
    name TEXT NOT NULL,
    payload BYTEA,
    headers BYTEA NOT NULL,
    timestamp_ms BIGINT,
    buffered_at_ms BIGINT NOT NULL,
    PRIMARY KEY (id, version)
);

CREATE INDEX procession_version_buffer_name ON procession_version_buffer (name);

INSERT INTO procession_migrations VALUES (4);
