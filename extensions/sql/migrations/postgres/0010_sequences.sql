-- This migration only adds, so the previous release keeps working. It can be applied again.

-- Logical replication copies rows but not sequences, so a new row can get a lower number than the rows that precede it.
-- The triggers below notice that and advance the sequence, whichever program inserts the row.

-- The additions go into the schema of the existing tables, which need not be the first of the search path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_migrations'::regclass;

-- Moves a sequence beyond `p_used`, unless it is there already.
CREATE OR REPLACE FUNCTION procession_advance_sequence(p_sequence REGCLASS, p_used BIGINT) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    -- Without the lock, a second caller could set the sequence back again.
    PERFORM pg_advisory_xact_lock(hashtextextended('procession_advance_sequence', p_sequence::oid::bigint));
    IF coalesce(pg_sequence_last_value(p_sequence), 0) <= p_used THEN
        -- The time in microseconds exceeds the numbers of the other rows too, which saves a scan of the table. The
        -- margin exceeds those that other sessions take meanwhile.
        PERFORM setval(p_sequence, greatest(p_used + 1000000, (date_part('epoch', clock_timestamp()) * 1000000)::BIGINT));
    END IF;
    -- A rollback releases the lock now, instead of when the application commits. It does not undo `setval`.
    RAISE SQLSTATE 'PR001';
EXCEPTION WHEN SQLSTATE 'PR001' THEN
    NULL;
END
$$;

-- Returns the number for a new row that got `p_number`, although a row that precedes it has `p_used`.
CREATE OR REPLACE FUNCTION procession_renumber(p_sequence REGCLASS, p_number BIGINT, p_used BIGINT) RETURNS BIGINT
LANGUAGE plpgsql AS $$
BEGIN
    -- A row that is copied with its number keeps it.
    IF currval(p_sequence) <> p_number THEN
        RETURN p_number;
    END IF;
    PERFORM procession_advance_sequence(p_sequence, p_used);
    RETURN nextval(p_sequence);
EXCEPTION WHEN object_not_in_prerequisite_state THEN
    RETURN p_number;
END
$$;

-- Runs as its owner, because an application needs no privilege on the sequences.
--
-- A check that covers the whole outbox stores the checked number in the setting `memo`. The trigger's condition then
-- skips higher numbers until the transaction ends. Under SERIALIZABLE the setting lasts for the session, because the
-- check's read conflicts with every other writer.
CREATE OR REPLACE FUNCTION procession_check_sequence() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path FROM CURRENT SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    is_serializable BOOLEAN := current_setting('transaction_isolation') = 'serializable';
    memo TEXT;
    used BIGINT;
    held BIGINT;
BEGIN
    -- Follows a renamed schema, but trusts no table outside this function's own.
    IF TG_TABLE_SCHEMA IS DISTINCT FROM current_schema() THEN
        SET LOCAL search_path = pg_catalog, pg_temp;
        PERFORM set_config('search_path', pronamespace::regnamespace || ', pg_temp', true)
        FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid WHERE tgrelid = TG_RELID AND tgname = TG_NAME;
        IF TG_TABLE_SCHEMA IS DISTINCT FROM current_schema() THEN
            RAISE 'the function procession_check_sequence is not in the schema of %; move it there', TG_RELID::regclass;
        END IF;
    END IF;

    IF TG_TABLE_NAME = 'procession_outbox' THEN
        memo := 'procession.checked_' || to_hex(hashtextextended(NEW.outbox, TG_RELID::bigint));
        IF is_serializable THEN
            SELECT max(id) INTO used FROM procession_outbox WHERE outbox = NEW.outbox AND id >= NEW.id;
        ELSE
            -- The lower bounds keep the scans away from published rows that an old snapshot retains.
            SELECT greatest(
                (SELECT max(id) FROM procession_outbox WHERE outbox = NEW.outbox AND queue = '' AND id >= NEW.id),
                (SELECT max(id) FROM procession_outbox WHERE outbox = NEW.outbox AND queue = NEW.key_hash AND id >= NEW.id))
            INTO used;
            -- A writer must not fail while one of the relay's tables is being repaired.
            held := 0;
            IF to_regclass('procession_outbox_holds') IS NOT NULL THEN
                SELECT id INTO held FROM procession_outbox_holds WHERE outbox = NEW.outbox LIMIT 1;
            END IF;
        END IF;
        IF greatest(used, held) >= NEW.id THEN
            NEW.id := procession_renumber(pg_get_serial_sequence('procession_outbox', 'id'), NEW.id, greatest(used, held));
        END IF;
        -- While a key has a queue of its own, each row is checked.
        IF held IS NULL THEN
            memo := set_config(memo, NEW.id::text, NOT is_serializable);
        END IF;

    ELSIF TG_TABLE_NAME = 'procession_outbox_scheduled' THEN
        memo := 'procession.checked_' || to_hex(hashtextextended(NEW.outbox, TG_RELID::bigint));
        IF is_serializable THEN
            SELECT max(serial) INTO used FROM procession_outbox_scheduled WHERE outbox = NEW.outbox AND serial >= NEW.serial;
        ELSE
            -- Serials order only the records of one due time.
            SELECT max(serial) INTO used FROM procession_outbox_scheduled
            WHERE outbox = NEW.outbox AND due_at_ms = NEW.due_at_ms AND serial >= NEW.serial;
        END IF;
        IF used IS NOT NULL THEN
            NEW.serial := procession_renumber(pg_get_serial_sequence('procession_outbox_scheduled', 'serial'), NEW.serial, used);
        END IF;
        IF is_serializable THEN
            memo := set_config(memo, NEW.serial::text, false);
        END IF;

    ELSIF TG_TABLE_NAME = 'procession_inbox_partitions' AND NOT is_serializable THEN
        -- Only a reconciliation reads the serials of marks, so they have no index, and each claim checks a sample: the
        -- first marks, and those in the last block. Under SERIALIZABLE, a running turn would make that claim fail.
        SELECT max(serial) INTO used FROM (
            (SELECT serial FROM procession_inbox ORDER BY subscription LIMIT 100)
            UNION ALL SELECT serial FROM procession_inbox WHERE ctid = ANY (ARRAY(
                SELECT format('(%s,%s)', blocks - 1, line)::tid FROM generate_series(1, 100) line,
                    LATERAL (SELECT pg_relation_size('procession_inbox') / current_setting('block_size')::bigint) size (blocks)
                WHERE blocks > 0))
        ) sample;
        IF used > coalesce(pg_sequence_last_value(pg_get_serial_sequence('procession_inbox', 'serial')), 0) THEN
            PERFORM procession_advance_sequence(pg_get_serial_sequence('procession_inbox', 'serial'), used);
        END IF;
    END IF;
    RETURN NEW;
END
$$;
REVOKE ALL ON FUNCTION procession_check_sequence FROM PUBLIC;

-- The serial of a fired timer may have been used again. The event id tells the two records apart.
CREATE OR REPLACE FUNCTION procession_timers_unschedule() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    DELETE FROM procession_outbox_scheduled
    WHERE outbox = OLD.outbox AND due_at_ms = OLD.due_at_ms AND serial = OLD.serial
        AND position(OLD.event_id IN headers) > 0;
    RETURN NULL;
END
$$;

-- `IF NOT EXISTS` would lock the tables even if there is nothing to create.
DO $$
DECLARE
    previous TEXT := current_setting('lock_timeout');
BEGIN
    IF EXISTS (SELECT FROM procession_additions WHERE version = 10) THEN
        RETURN;
    END IF;
    -- Writers wait while this waits for its locks, so it lets them pass in between. It gives up before a writer that
    -- needs the tables in another order would be cancelled for a deadlock.
    SET LOCAL lock_timeout = '400ms';
    FOR attempt IN 1..80 LOOP
        BEGIN
            CREATE TRIGGER procession_check_sequence BEFORE INSERT ON procession_outbox_scheduled FOR EACH ROW
            WHEN ((NEW.serial > nullif(current_setting('procession.checked_' || to_hex(hashtextextended(
                NEW.outbox, 'procession_outbox_scheduled'::regclass::oid::bigint)), true), '')::bigint) IS NOT TRUE)
            EXECUTE FUNCTION procession_check_sequence();
            CREATE TRIGGER procession_check_sequence BEFORE INSERT ON procession_outbox FOR EACH ROW
            WHEN ((NEW.id > nullif(current_setting('procession.checked_' || to_hex(hashtextextended(
                NEW.outbox, 'procession_outbox'::regclass::oid::bigint)), true), '')::bigint) IS NOT TRUE)
            EXECUTE FUNCTION procession_check_sequence();
            CREATE TRIGGER procession_check_sequence BEFORE INSERT ON procession_inbox_partitions FOR EACH ROW
            EXECUTE FUNCTION procession_check_sequence();
            INSERT INTO procession_additions VALUES (10);
            PERFORM set_config('lock_timeout', previous, true);
            RETURN;
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            PERFORM pg_sleep(0.6);
        END;
    END LOOP;
    RAISE lock_not_available USING MESSAGE =
        'cannot add a trigger to procession_outbox, because a long transaction uses it; migrate again when that has ended';
END
$$;

SELECT set_config('search_path', current_setting('procession.search_path'), true);
