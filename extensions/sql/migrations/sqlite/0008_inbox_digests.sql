-- This migration only adds, so the previous release keeps working. It can be applied again.

-- The digest tells apart two records with one id. It is a hash of the key and, for a record id, of the log time. The
-- marks of earlier releases have none. It has its own table, because ADD COLUMN cannot be applied again.
CREATE TABLE IF NOT EXISTS procession_inbox_digests (serial INTEGER PRIMARY KEY, digest BIGINT NOT NULL);

-- A new mark can reuse the serial of a deleted one.
CREATE TRIGGER IF NOT EXISTS procession_inbox_delete_digest AFTER DELETE ON procession_inbox BEGIN
    DELETE FROM procession_inbox_digests WHERE serial = old.serial;
END;

INSERT INTO procession_additions VALUES (8) ON CONFLICT DO NOTHING;
