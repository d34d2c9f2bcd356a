-- This migration only adds, so the previous release keeps working. It can be applied again.

-- The records that move to procession_outbox when they are due: those of timers, and of `enqueue_at`.
CREATE TABLE IF NOT EXISTS procession_outbox_scheduled (
    -- Serials must not be reused: a timer that has fired still names its own.
    serial INTEGER PRIMARY KEY AUTOINCREMENT,
    due_at_ms INTEGER NOT NULL,
    outbox TEXT NOT NULL,
    key_hash BLOB NOT NULL,
    key BLOB NOT NULL,
    headers BLOB NOT NULL,
    payload BLOB
);
CREATE INDEX IF NOT EXISTS procession_outbox_scheduled_due ON procession_outbox_scheduled (outbox, due_at_ms);

-- One row per timer, until its inbox delivers it. Deleting the row cancels the timer.
CREATE TABLE IF NOT EXISTS procession_timers (
    -- Finds its record in procession_outbox_scheduled, until it fires.
    serial INTEGER NOT NULL,
    due_at_ms INTEGER NOT NULL,
    outbox TEXT NOT NULL,
    -- 16 bytes of a hash of the outbox and the key, then 16 of a hash of the subscription and the name.
    id BLOB NOT NULL PRIMARY KEY,
    -- Changes each time the timer is set.
    event_id BLOB NOT NULL,
    subscription TEXT NOT NULL,
    name TEXT NOT NULL,
    key BLOB NOT NULL
);
CREATE INDEX IF NOT EXISTS procession_timers_due ON procession_timers (outbox, due_at_ms);

CREATE TRIGGER IF NOT EXISTS procession_timers_replace AFTER UPDATE OF serial ON procession_timers BEGIN
    DELETE FROM procession_outbox_scheduled WHERE serial = old.serial;
END;
CREATE TRIGGER IF NOT EXISTS procession_timers_delete AFTER DELETE ON procession_timers BEGIN
    DELETE FROM procession_outbox_scheduled WHERE serial = old.serial;
END;

-- A scheduled record has no number, and its negated serial in that place. This keeps its move to one statement.
CREATE TRIGGER IF NOT EXISTS procession_outbox_move AFTER INSERT ON procession_outbox WHEN new.sequence < 0 BEGIN
    DELETE FROM procession_outbox_scheduled WHERE serial = -new.sequence;
END;
CREATE TRIGGER IF NOT EXISTS procession_outbox_count AFTER INSERT ON procession_outbox WHEN new.sequence > 0 BEGIN
    INSERT INTO procession_outbox_keys VALUES (new.outbox, new.key_hash, new.sequence)
    ON CONFLICT (outbox, key_hash) DO UPDATE SET sequence = excluded.sequence;
END;
DROP TRIGGER IF EXISTS procession_outbox_sequence;

-- An inbox of an earlier release would deliver a timer without checking it. It marks the record under another id than
-- later ones do, and takes this error for an outage.
CREATE TRIGGER IF NOT EXISTS procession_inbox_refuse_timer BEFORE INSERT ON procession_inbox
WHEN substr(new.id, 1, 18) = CAST('eprocession-timer-' AS BLOB) BEGIN
    SELECT RAISE(ABORT, 'this release of procession cannot deliver timers; upgrade the program');
END;

INSERT INTO procession_additions VALUES (9) ON CONFLICT DO NOTHING;
