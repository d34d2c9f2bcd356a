-- This migration only adds, so the previous release keeps working. It can be applied again.

-- The applied versions of the files that only add. A release refuses an unknown version in procession_migrations, and
-- ignores one here.
CREATE TABLE IF NOT EXISTS procession_additions (version BIGINT PRIMARY KEY);

-- No counter that was pruned from procession_outbox_keys was above this number. New counters continue from it.
CREATE TABLE IF NOT EXISTS procession_outbox_floors (outbox TEXT NOT NULL PRIMARY KEY, sequence INTEGER NOT NULL);

-- The events that had the versions of a key, for those that an outbox has numbered.
CREATE TABLE IF NOT EXISTS procession_version_events (
    id BLOB NOT NULL,
    -- The version, divided by 64.
    chunk BIGINT NOT NULL,
    -- " REMAINDER:HASH" for each event. ":PREVIOUS" follows if its version did not follow the key's previous one.
    events TEXT NOT NULL,
    PRIMARY KEY (id, chunk)
) WITHOUT ROWID;

-- The last error of a buffered record.
CREATE TABLE IF NOT EXISTS procession_version_failures (
    id BLOB NOT NULL PRIMARY KEY,
    version BIGINT NOT NULL,
    error TEXT NOT NULL
);

-- Without its hold, the records in a key's own queue would never be published, and later ones would overtake them.
CREATE TRIGGER IF NOT EXISTS procession_outbox_keep_hold BEFORE DELETE ON procession_outbox_holds
WHEN EXISTS (SELECT 1 FROM procession_outbox WHERE outbox = old.outbox AND queue = old.key_hash) BEGIN
    SELECT RAISE(ABORT, 'cannot delete a hold while records wait behind it; set its action to ''retry'' or ''discard''');
END;

INSERT INTO procession_additions VALUES (7) ON CONFLICT DO NOTHING;
