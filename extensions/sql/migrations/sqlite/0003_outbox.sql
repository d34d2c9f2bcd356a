-- Times are milliseconds since the Unix epoch.

-- The last sequence number of each key.
CREATE TABLE procession_outbox_keys (
    outbox TEXT NOT NULL,
    -- SHA-256.
    key_hash BLOB NOT NULL,
    sequence INTEGER NOT NULL,
    PRIMARY KEY (outbox, key_hash)
) WITHOUT ROWID;

-- The records that are not published yet.
CREATE TABLE procession_outbox (
    -- Ids must not be reused: a relay that has lost its lease may still delete the ids that it has published.
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    sequence INTEGER NOT NULL,
    enqueued_at_ms INTEGER NOT NULL DEFAULT (CAST((julianday() - 2440587.5) * 86400000 AS INTEGER)),
    timestamp_ms INTEGER NOT NULL,
    outbox TEXT NOT NULL,
    -- Empty for the main queue. The relay moves the records of a held key to the queue `key_hash`.
    queue BLOB NOT NULL DEFAULT x'',
    key_hash BLOB NOT NULL,
    key BLOB NOT NULL,
    headers BLOB NOT NULL,
    payload BLOB
);
CREATE INDEX procession_outbox_queues ON procession_outbox (outbox, queue, id);

-- A trigger keeps `enqueue` to one statement, so that cancelling it cannot leave a gap in the sequence.
CREATE TRIGGER procession_outbox_sequence AFTER INSERT ON procession_outbox BEGIN
    INSERT INTO procession_outbox_keys VALUES (new.outbox, new.key_hash, new.sequence)
    ON CONFLICT (outbox, key_hash) DO UPDATE SET sequence = excluded.sequence;
END;

-- One row per key whose record `id` the log has refused. Set `action` to resolve it. Do not delete the row: the relay
-- finds the key's records through it.
CREATE TABLE procession_outbox_holds (
    outbox TEXT NOT NULL,
    key_hash BLOB NOT NULL,
    key BLOB NOT NULL,
    id INTEGER NOT NULL,
    sequence INTEGER NOT NULL,
    error TEXT NOT NULL,
    held_at_ms INTEGER NOT NULL,
    action TEXT CHECK (action IN ('retry', 'discard')),
    PRIMARY KEY (outbox, key_hash)
);
CREATE INDEX procession_outbox_released ON procession_outbox_holds (outbox, id) WHERE action IS NOT NULL;

-- Names the relay that publishes an outbox.
CREATE TABLE procession_outbox_leases (
    outbox TEXT NOT NULL PRIMARY KEY,
    owner INTEGER NOT NULL,
    epoch INTEGER NOT NULL,
    expires_at_ms INTEGER NOT NULL
);

INSERT INTO procession_migrations VALUES (3);
