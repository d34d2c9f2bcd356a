-- This migration only adds, so the previous release keeps working. It can be applied again.

-- SQLite numbers a row above all others of its table, so their order does not depend on sqlite_sequence. But if a copy
-- of the database lacks that table's rows, the serial of a fired timer is used again. The event id tells the two apart.
DROP TRIGGER IF EXISTS procession_timers_replace;
CREATE TRIGGER procession_timers_replace AFTER UPDATE OF serial ON procession_timers BEGIN
    DELETE FROM procession_outbox_scheduled WHERE serial = old.serial AND instr(headers, old.event_id) > 0;
END;
DROP TRIGGER IF EXISTS procession_timers_delete;
CREATE TRIGGER procession_timers_delete AFTER DELETE ON procession_timers BEGIN
    DELETE FROM procession_outbox_scheduled WHERE serial = old.serial AND instr(headers, old.event_id) > 0;
END;

INSERT INTO procession_additions VALUES (10) ON CONFLICT DO NOTHING;
