-- Adds sending with typed keys and headers, and refills emptied tables. Apply this file in one transaction.
--
-- It locks no existing table against clients. It can run twice, because restoring older data removes its version.

-- The additions go into the schema of the existing tables, and the functions keep this path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_logs'::regclass;

-- One statement, so that nothing is applied by a client that continues after an error.
DO $migration$ BEGIN
IF (current_setting('procession.search_path', true) <> '') IS NOT TRUE THEN
    RAISE 'apply this file in one transaction, for example with psql -1' USING ERRCODE = '25P01';
END IF;

-- 1. Sending

-- Encodes a JSON object as `Headers` does: each name and value follows its length, of 2 and 4 bytes, little-endian.
CREATE OR REPLACE FUNCTION procession_log_encode_headers(p_headers JSONB) RETURNS BYTEA LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_encoded BYTEA := '';
    v_name BYTEA; v_value BYTEA; v_lengths BYTEA;
BEGIN
    IF jsonb_typeof(p_headers) <> 'object' THEN
        RAISE 'the headers are a JSON %; pass an object, such as {"type": "paid"}', jsonb_typeof(p_headers) USING ERRCODE = '22023';
    END IF;
    FOR v_name, v_value IN SELECT convert_to(key, 'UTF8'), convert_to(value, 'UTF8') FROM jsonb_each_text(p_headers) LOOP
        IF length(v_name) > 65535 THEN
            RAISE 'a header name exceeds 65535 bytes; shorten it' USING ERRCODE = '54000';
        ELSIF v_name LIKE 'procession-%' AND v_name NOT IN ('procession-event-id', 'procession-schema') THEN
            -- A role that may only send must not write the control records of a park log.
            RAISE 'the header % is reserved; rename it', convert_from(v_name, 'UTF8') USING ERRCODE = '22023';
        END IF;
        v_lengths := int4send(length(v_name)) || int4send(coalesce(length(v_value), -1));
        v_encoded := v_encoded || substr(v_lengths, 4, 1) || substr(v_lengths, 3, 1) || v_name
            || substr(v_lengths, 8, 1) || substr(v_lengths, 7, 1) || substr(v_lengths, 6, 1) || substr(v_lengths, 5, 1)
            || coalesce(v_value, '');
    END LOOP;
    RETURN v_encoded;
END
$$;

-- Stages the transaction's deferred records. It locks all their keys in one order, so that two commits cannot deadlock.
CREATE OR REPLACE FUNCTION procession_log_stage_deferred() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    -- The update queues this trigger again, behind deferred foreign keys, whose checks may wait for another sender.
    IF TG_OP = 'INSERT' THEN
        UPDATE procession_log_deferred SET log = log WHERE xid = NEW.xid AND id = NEW.id
        AND NOT EXISTS (SELECT FROM procession_log_deferred WHERE xid = NEW.xid AND id = NEW.id - 1);
        RETURN NULL;
    END IF;
    -- The call for the first row stages all.
    IF NOT EXISTS (SELECT FROM procession_log_deferred WHERE xid = NEW.xid AND id = NEW.id) THEN
        RETURN NULL;
    END IF;
    INSERT INTO procession_log_keys SELECT DISTINCT log, hash FROM procession_log_deferred WHERE xid = NEW.xid AND id >= NEW.id
    ORDER BY log, hash ON CONFLICT (log, hash) DO UPDATE SET log = excluded.log WHERE false;
    PERFORM procession_log_next_id(log) FROM procession_log_deferred WHERE xid = NEW.xid AND id >= NEW.id GROUP BY log;
    WITH taken AS (DELETE FROM procession_log_deferred WHERE xid = NEW.xid AND id >= NEW.id RETURNING *)
    INSERT INTO procession_log_staged (xid, hash, timestamp_ms, log, key, headers, payload)
    SELECT xid, hash, procession_log_now(), log, key, headers, payload FROM taken ORDER BY id;
    RETURN NULL;
END
$$;

IF to_regclass('procession_log_deferred') IS NULL THEN
-- The records that open transactions have sent with `at_commit`. No row is ever committed.
CREATE TABLE procession_log_deferred (
    xid BIGINT, id BIGINT, hash BIGINT NOT NULL, log INT NOT NULL, key BYTEA NOT NULL, headers BYTEA NOT NULL, payload BYTEA,
    PRIMARY KEY (xid, id)
);
CREATE CONSTRAINT TRIGGER procession_log_stage_deferred AFTER INSERT OR UPDATE ON procession_log_deferred
INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION procession_log_stage_deferred();
PERFORM procession_log_adopt('procession_log_deferred');
END IF;

-- Does the work of procession_send_record, whose variants convert the key and the payload.
CREATE OR REPLACE FUNCTION procession_log_send(p_log TEXT, p_key BYTEA, p_payload BYTEA, p_headers JSONB, p_at_commit BOOLEAN)
RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_log INT; v_bytes_max INT; v_id BIGINT;
    v_xid BIGINT := pg_current_xact_id()::TEXT::BIGINT;
    v_hash BIGINT := procession_log_hash(p_key);
    v_headers BYTEA := CASE WHEN p_headers <> 'null' THEN procession_log_encode_headers(p_headers) ELSE '' END;
BEGIN
    SELECT id, record_bytes_max INTO v_log, v_bytes_max FROM procession_logs WHERE name = p_log;
    IF v_log IS NULL THEN
        RAISE 'log % does not exist; create it with `procession create`, or SELECT procession_log_create(%, 8)',
            quote_nullable(p_log), quote_nullable(p_log) USING ERRCODE = '42704';
    ELSIF p_key IS NULL THEN
        RAISE 'the record has no key; add one' USING ERRCODE = '22004';
    ELSIF length(p_key)::BIGINT + length(v_headers) + coalesce(length(p_payload), 0) > v_bytes_max THEN
        RAISE 'the record exceeds the limit of % bytes; store the payload elsewhere', v_bytes_max USING ERRCODE = '54000';
    END IF;
    -- Tools that load data turn triggers off. The record is then staged at once.
    IF p_at_commit AND current_setting('session_replication_role') <> 'replica' THEN
        INSERT INTO procession_log_deferred
        SELECT v_xid, nextval('procession_log_ids'), v_hash, v_log, p_key, v_headers, p_payload FROM pg_trigger
        WHERE tgrelid = 'procession_log_deferred'::regclass AND tgname = 'procession_log_stage_deferred' AND tgenabled = 'O';
        IF FOUND THEN
            RETURN;
        END IF;
    END IF;
    -- The id is taken after the key's lock, so a key's ids ascend in commit order.
    INSERT INTO procession_log_keys VALUES (v_log, v_hash) ON CONFLICT (log, hash) DO UPDATE SET log = v_log WHERE false;
    v_id := procession_log_next_id(v_log);
    INSERT INTO procession_log_staged VALUES (v_id, v_xid, v_hash, procession_log_now(), v_log, p_key, v_headers, p_payload);
END
$$;

-- Every pair of types has a variant. So an argument without a type is always TEXT, whatever the type of the other is.
DECLARE
    v_key TEXT; v_payload TEXT; v_variant TEXT;
BEGIN
    FOR v_key, v_payload IN
        SELECT * FROM unnest('{TEXT, UUID, BIGINT, BYTEA}'::TEXT[]) k, unnest('{TEXT, JSON, JSONB, BYTEA}'::TEXT[]) p ORDER BY k, p
    LOOP
        EXECUTE format($variant$CREATE OR REPLACE FUNCTION procession_send_record(
            log TEXT, key %s, payload %s, headers JSONB DEFAULT NULL, at_commit BOOLEAN DEFAULT false)
            RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM procession_log_send(log, %s, %s, headers, at_commit);
END
$$ $variant$, v_key, v_payload,
            CASE v_key WHEN 'BYTEA' THEN 'key' ELSE 'convert_to(key::TEXT, ''UTF8'')' END,
            CASE v_payload WHEN 'BYTEA' THEN 'payload' ELSE 'convert_to(payload::TEXT, ''UTF8'')' END);
        -- The privilege on procession_log_send decides who may send.
        v_variant := format('FUNCTION procession_send_record(TEXT, %s, %s, JSONB, BOOLEAN)', v_key, v_payload);
        EXECUTE format('ALTER %1$s OWNER TO %2$s; GRANT EXECUTE ON %1$s TO PUBLIC',
            v_variant, (SELECT relowner::regrole FROM pg_class WHERE oid = 'procession_logs'::regclass));
    END LOOP;
END;

-- 2. Emptied tables

-- The version of tables that were truncated, or restored without their data. It fails if only some were. Each migration
-- replaces this function.
CREATE OR REPLACE FUNCTION procession_log_emptied_version() RETURNS BIGINT
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM procession_log_raise_emptied()
    WHERE EXISTS (SELECT FROM procession_logs) OR EXISTS (SELECT FROM procession_log_ticks);
    RETURN 11;
END
$$;

-- Gives emptied tables the rows that the migrations insert.
CREATE OR REPLACE FUNCTION procession_log_seed() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- Waits for another caller. It fails during pg_restore, which adds the keys after the data.
    INSERT INTO procession_log_slot VALUES (0, 0) ON CONFLICT (slot) DO NOTHING;
    IF FOUND THEN
        INSERT INTO procession_log_migrations SELECT generate_series(1, procession_log_emptied_version()) ON CONFLICT DO NOTHING;
        INSERT INTO procession_log_identity SELECT gen_random_uuid() WHERE NOT EXISTS (SELECT FROM procession_log_identity);
        INSERT INTO procession_log_origins VALUES (procession_log_origin(), 0) ON CONFLICT DO NOTHING;
        INSERT INTO procession_log_sweeps (time_ms) VALUES (0) ON CONFLICT DO NOTHING;
    END IF;
END
$$;

-- Creates the log unless it exists, and returns its id.
CREATE OR REPLACE FUNCTION procession_log_create(p_name TEXT, p_partitions INT) RETURNS INT
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    t procession_log_ticks;
BEGIN
    IF (p_partitions BETWEEN 1 AND 1024) IS NOT TRUE THEN
        RAISE 'use 1 to 1024 partitions' USING ERRCODE = '22023';
    END IF;
    IF (octet_length(p_name) BETWEEN 1 AND 255) IS NOT TRUE THEN
        RAISE 'use a name of 1 to 255 bytes' USING ERRCODE = '22023';
    END IF;
    PERFORM procession_log_seed() WHERE NOT EXISTS (SELECT FROM procession_log_slot);
    INSERT INTO procession_logs (name) VALUES (p_name) ON CONFLICT (name) DO NOTHING RETURNING id INTO t.log;
    IF t.log IS NULL THEN
        RETURN (SELECT id FROM procession_logs WHERE name = p_name);
    END IF;
    INSERT INTO procession_log_ticks (log, tick, time_ms, segment, routing, partitions, ends, origin, server, below, running, id_max)
    VALUES (t.log, 1, procession_log_now(), 1, 1, p_partitions, array_fill(0, ARRAY[p_partitions]), procession_log_origin(),
        pg_postmaster_start_time(), 0, '{}', 0)
    RETURNING * INTO t;
    INSERT INTO procession_log_segments VALUES (t.log, t.segment, t.ends, t.time_ms);
    RETURN t.log;
END
$$;

-- The statement that creates a log must see the new identity.
ALTER FUNCTION procession_log_home VOLATILE;

-- 3. Table locks
--
-- REINDEX locks a table against writes, and then waits for the readers of its indexes. A function that reads a table
-- before it writes there would deadlock with it, so it takes the lock for writing first.

-- Takes the lock for writing before the table is read, which avoids a deadlock with REINDEX. A STABLE function cannot.
CREATE OR REPLACE FUNCTION procession_log_lock_ticks() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    LOCK TABLE procession_log_ticks IN ROW EXCLUSIVE MODE;
END
$$;

-- Fails the statement if the log has lost the tick `p_seen`, or if the history is another. NULL matches any history.
CREATE OR REPLACE FUNCTION procession_log_expect(p_log INT, p_seen BIGINT, p_origin TEXT, p_started_us BIGINT) RETURNS BOOLEAN
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    t procession_log_ticks;
BEGIN
    -- The progress of a log that was dropped may still be committed.
    IF EXISTS (SELECT FROM procession_logs WHERE id = p_log) THEN
        PERFORM procession_log_lock_ticks();
        t := procession_log_state(p_log);
    END IF;
    IF procession_log_has_lost(t, p_seen) OR p_started_us <> procession_log_started()
        OR p_origin IS NOT NULL AND p_origin <> procession_log_origin()
    THEN
        RAISE 'the database has restarted or failed over since the source of this write was read' USING ERRCODE = 'PR002';
    END IF;
    RETURN true;
END
$$;

-- Returns an id above those of the log's staged rows, even if a move to another server has set the sequence back.
CREATE OR REPLACE FUNCTION procession_log_next_id(p_log INT) RETURNS BIGINT LANGUAGE plpgsql
SET enable_sort = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_id BIGINT;
    v_used BIGINT;
    v_period BIGINT;
BEGIN
    -- Before the read, or the insert that follows could deadlock with REINDEX.
    LOCK TABLE procession_log_staged IN ROW EXCLUSIVE MODE;
    IF current_setting('transaction_isolation') <> 'serializable' THEN
        v_id := nextval('procession_log_ids');
        SELECT id INTO v_used FROM procession_log_staged WHERE log = p_log AND id >= v_id ORDER BY id DESC LIMIT 1;
        IF v_used IS NULL THEN
            RETURN v_id;
        END IF;
    ELSE
        -- That read would conflict with every other sender. So one of them checks for all, once a minute on each server.
        v_period := (date_part('epoch', pg_postmaster_start_time()) * 1000000)::BIGINT + procession_log_now() / 60000;
        IF pg_sequence_last_value('procession_log_ids_checked') = v_period THEN
            RETURN nextval('procession_log_ids');
        END IF;
        v_id := nextval('procession_log_ids');
        SELECT max(s.id) INTO v_used FROM procession_logs l,
            LATERAL (SELECT id FROM procession_log_staged WHERE log = l.id AND id >= v_id ORDER BY id DESC LIMIT 1) s;
    END IF;
    IF v_used > pg_sequence_last_value('procession_log_ids') THEN
        BEGIN
            -- Without the lock, a second caller could set the sequence back again. The margin exceeds the ids that other
            -- sessions take meanwhile.
            PERFORM pg_advisory_xact_lock('procession_log_ids'::regclass::oid::INT, 0);
            PERFORM setval('procession_log_ids', v_used + 1000000000) WHERE v_used > pg_sequence_last_value('procession_log_ids');
            -- A rollback releases the lock now, instead of when the application commits. It does not undo `setval`.
            RAISE SQLSTATE 'P0100';
        EXCEPTION WHEN SQLSTATE 'P0100' THEN
            NULL;
        END;
    END IF;
    PERFORM setval('procession_log_ids_checked', v_period) WHERE v_period IS NOT NULL;
    RETURN nextval('procession_log_ids');
END
$$;

-- Takes the log's lock until the transaction ends, and returns its state.
CREATE OR REPLACE FUNCTION procession_log_lock(p_log INT) RETURNS procession_log_ticks
LANGUAGE plpgsql SET search_path FROM CURRENT SET lock_timeout = '10s' AS $$
DECLARE
    t procession_log_ticks;
    v_origin TEXT := procession_log_origin();
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        -- The snapshot would be older than the lock.
        RAISE 'this function needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    IF current_setting('synchronous_commit') = 'off' THEN
        -- Readers must not see an offset that a crash could take back.
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    LOCK TABLE procession_log_ticks, procession_log_segments, procession_log_staged, procession_log_appends IN ROW EXCLUSIVE MODE;
    PERFORM pg_advisory_xact_lock('procession_logs'::regclass::oid::INT, p_log);
    t := procession_log_state(p_log);
    IF t.origin = v_origin AND t.server = pg_postmaster_start_time() THEN
        RETURN t;
    END IF;
    -- Transaction ids may be those of another cluster.
    t.server := pg_postmaster_start_time(); t.page_id := 0; t.next_below := NULL; t.next_running := NULL;
    IF t.origin = v_origin THEN
        -- The server may be a restored copy. A client that has seen one of these ticks then proves it.
        t.skipped := int8range(t.tick + 1, greatest(t.tick + 1, procession_log_now() * 1000));
        RETURN procession_log_save(t, upper(t.skipped));
    END IF;
    t.skipped := NULL;
    -- Offsets that the lost history had assigned must not be used again, so they continue from the clock.
    t.ends := ARRAY(SELECT greatest(e, procession_log_now() * 1000) FROM unnest(t.ends) WITH ORDINALITY u (e, n) ORDER BY n);
    t.origin := v_origin;
    RETURN procession_log_save(procession_log_begin_segment(t), procession_log_now() * 1000);
END
$$;

-- Takes the subscription's lock until the transaction ends.
CREATE OR REPLACE FUNCTION procession_log_lock_members(p_subscription BYTEA) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT SET lock_timeout = '10s' AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        -- The snapshot would be older than the lock.
        RAISE 'this function needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    IF current_setting('synchronous_commit') = 'off' THEN
        -- A crash must not take a lease back.
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    LOCK TABLE procession_log_heartbeats, procession_log_members, procession_log_owners IN ROW EXCLUSIVE MODE;
    PERFORM pg_advisory_xact_lock(
        'procession_log_members'::regclass::oid::INT, (procession_log_hash(p_subscription) % 2147483648)::INT);
END
$$;

-- Does one step of housekeeping, and returns whether more may be left. Each step is a short transaction.
CREATE OR REPLACE FUNCTION procession_log_maintain(p_log INT) RETURNS BOOLEAN
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    t procession_log_ticks;
    l procession_logs;
BEGIN
    LOCK TABLE procession_log_ticks, procession_log_segments, procession_log_removals IN ROW EXCLUSIVE MODE;
    t := procession_log_state(p_log);
    -- One process at a time.
    IF NOT pg_try_advisory_xact_lock('procession_logs'::regclass::oid::INT, -p_log) THEN
        RETURN false;
    END IF;
    IF procession_log_purge(p_log) THEN
        RETURN true;
    END IF;
    SELECT * INTO l FROM procession_logs WHERE id = p_log;
    IF num_nonnulls(l.retain_ms, l.retain_bytes) > 0 THEN
        IF procession_log_trim(p_log) THEN
            RETURN true;
        END IF;
        -- The newest segment is never removed, so a quiet log needs a new one.
        IF EXISTS (SELECT FROM procession_log_segments WHERE log = p_log AND segment = t.segment
            AND time_ms < procession_log_now() - l.retain_ms / 4 AND bytes_before < t.bytes)
        THEN
            PERFORM procession_log_save(procession_log_begin_segment(procession_log_lock(p_log)));
        END IF;
    END IF;
    LOCK TABLE procession_log_sweeps, procession_log_keys IN ROW EXCLUSIVE MODE;
    RETURN procession_log_sweep();
END
$$;

-- Clients of earlier releases do not cancel a statement that they have given up.
ALTER FUNCTION procession_log_read SET lock_timeout = '10s';

-- 4. A backlog that does not fit on the disk twice

-- A page has about 8 MiB. With less memory it needs temporary files, which cannot reuse the space that vacuum frees.
ALTER FUNCTION procession_log_tick SET work_mem = '32MB';

-- A tick for a further page of a backlog. If that fills the disk, up to 4 MiB stay free for claims, retention and vacuum.
CREATE OR REPLACE FUNCTION procession_log_tick_backlog(t procession_log_ticks) RETURNS procession_log_ticks
LANGUAGE plpgsql AS $$
DECLARE
    v_work_mem TEXT := current_setting('work_mem');
    v_reserves REFCURSOR[] := '{}';
    v_reserve REFCURSOR;
    v_full TEXT;
BEGIN
    -- SQL cannot ask for the free space. So cursors occupy some with temporary files.
    PERFORM set_config('work_mem', '64kB', true);
    FOR n IN 1 .. 16 LOOP
        BEGIN
            v_reserve := NULL;
            OPEN v_reserve FOR SELECT * FROM unnest(array_fill(repeat(' ', 8000), '{32}'));
            MOVE LAST IN v_reserve;
            v_reserves := v_reserves || v_reserve;
        EXCEPTION WHEN insufficient_resources THEN
            EXIT;
        END;
    END LOOP;
    PERFORM set_config('work_mem', v_work_mem, true);
    BEGIN
        -- Each page is a segment, so that retention can remove it once it is finished.
        IF EXISTS (SELECT FROM procession_log_segments WHERE log = t.log AND segment = t.segment AND bytes_before < t.bytes) THEN
            PERFORM procession_log_save(procession_log_begin_segment(t));
        END IF;
        t := procession_log_tick(t.log);
    EXCEPTION WHEN disk_full THEN
        v_full := SQLERRM;
    END;
    -- An error would release the log's lock before the files, and the next tick would fill their space.
    FOREACH v_reserve IN ARRAY v_reserves LOOP
        CLOSE v_reserve;
    END LOOP;
    IF v_full IS NOT NULL THEN
        RAISE disk_full USING MESSAGE = v_full;
    END IF;
    RETURN t;
END
$$;

-- Moves committed records, and returns the state. Unless it is complete, records that were committed before the call
-- may be left.
CREATE OR REPLACE FUNCTION procession_log_poll(p_log INT, p_seen BIGINT)
RETURNS TABLE (tick BIGINT, routing INT, partitions INT, ends BIGINT[], is_paging BOOLEAN, is_complete BOOLEAN)
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    t procession_log_ticks;
    v_has_work BOOLEAN;
BEGIN
    LOCK TABLE procession_log_ticks, procession_log_segments, procession_log_staged IN ROW EXCLUSIVE MODE;
    t := procession_log_state(p_log);
    v_has_work := procession_log_has_work(t, procession_log_origin());
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'this function needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    -- The database is a restored copy, unless taking the lock shows a new origin.
    IF procession_log_has_lost(t, p_seen) THEN
        INSERT INTO procession_log_restores SELECT WHERE procession_log_has_lost(procession_log_lock(p_log), p_seen);
        v_has_work := true;
    END IF;
    is_complete := true;
    IF v_has_work THEN
        t := procession_log_lock(p_log);
        is_complete := t.page_id IS NULL;
        -- After a restart, a log is paging even without a backlog.
        IF NOT is_complete AND EXISTS (SELECT FROM procession_log_page(t, 1)) THEN
            t := procession_log_tick_backlog(t);
        ELSE
            t := procession_log_tick(p_log);
        END IF;
    END IF;
    RETURN QUERY SELECT t.tick, t.routing, t.partitions, t.ends, t.page_id IS NOT NULL, is_complete AND t.page_id IS NULL;
END
$$;

-- Like procession_log_poll, but it moves no records. It returns no row if the log has lost the tick `p_seen`.
CREATE OR REPLACE FUNCTION procession_log_peek(p_log INT, p_seen BIGINT)
RETURNS TABLE (tick BIGINT, routing INT, partitions INT, ends BIGINT[], is_paging BOOLEAN, is_complete BOOLEAN)
LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT AS $$
    SELECT tick, routing, partitions, ends, page_id IS NOT NULL, false FROM procession_log_lock(p_log) t
    WHERE NOT procession_log_has_lost(t, p_seen)
$$;

-- 5. Statements whose cost must not grow with the log

ALTER FUNCTION procession_log_has_letters SET enable_sort = off SET jit = off SET plan_cache_mode = force_generic_plan;
ALTER FUNCTION procession_log_due SET enable_sort = off SET enable_seqscan = off SET enable_bitmapscan = off;

-- Whether the log's limits would remove all segments before `s`. `p_bytes` is the `bytes` of its state.
CREATE OR REPLACE FUNCTION procession_log_follows_expired(l procession_logs, s procession_log_segments, p_bytes BIGINT)
RETURNS BOOLEAN LANGUAGE sql AS $$
    SELECT (s.time_ms <= procession_log_now() - l.retain_ms OR s.bytes_before <= p_bytes - l.retain_bytes) IS TRUE
$$;

-- Moves the earliest offsets past the oldest segment if retention allows it, and returns whether it did.
CREATE OR REPLACE FUNCTION procession_log_trim(p_log INT) RETURNS BOOLEAN
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_sort = off SET jit = off AS $$
DECLARE
    l procession_logs;
    v_oldest procession_log_segments;
    v_next procession_log_segments;
BEGIN
    SELECT * INTO l FROM procession_logs WHERE id = p_log;
    SELECT * INTO v_oldest FROM procession_log_segments WHERE log = p_log ORDER BY segment LIMIT 1;
    SELECT * INTO v_next FROM procession_log_segments WHERE log = p_log AND segment > v_oldest.segment ORDER BY segment LIMIT 1;
    IF NOT FOUND OR NOT procession_log_follows_expired(l, v_next, (procession_log_state(p_log)).bytes) THEN
        RETURN false;
    ELSIF NOT l.trim_unfinished AND EXISTS (SELECT FROM procession_log_unfinished(p_log, v_oldest.starts, v_next.starts)) THEN
        RETURN false;
    END IF;
    WITH removed AS (DELETE FROM procession_log_segments WHERE log = p_log AND segment = v_oldest.segment RETURNING *)
    INSERT INTO procession_log_removals
    SELECT log, segment, n - 1, has_table, coalesce(low, 0), high
    FROM removed, unnest(v_oldest.starts, v_next.starts) WITH ORDINALITY u (low, high, n) WHERE coalesce(low, 0) < high;
    RETURN true;
END
$$;

-- The oldest segment that would stay if retention waited only for the offsets `p_nexts`, or for none if that is NULL.
-- It searches from the segment `s` on, by halving. Segments have consecutive numbers.
CREATE OR REPLACE FUNCTION procession_log_after_expired(l procession_logs, s procession_log_segments, p_nexts BIGINT[])
RETURNS procession_log_segments LANGUAGE plpgsql STABLE SET enable_seqscan = off AS $$
DECLARE
    t procession_log_ticks := procession_log_state(l.id);
    v_high BIGINT := t.segment;
    v_middle BIGINT;
    m procession_log_segments;
BEGIN
    WHILE s.segment < v_high LOOP
        v_middle := (s.segment + v_high + 1) / 2;
        SELECT * INTO m FROM procession_log_segments WHERE log = l.id AND segment = v_middle;
        IF procession_log_follows_expired(l, m, t.bytes) AND (p_nexts IS NULL OR NOT EXISTS (
            SELECT FROM unnest(s.starts, m.starts, p_nexts) u (low, high, next) WHERE greatest(next, low, 0) < high))
        THEN
            s := m;
        ELSE
            v_high := v_middle - 1;
        END IF;
    END LOOP;
    RETURN s;
END
$$;

-- The subscriptions that keep expired segments. Segments are removed in order, so each keeps all from its first on.
CREATE OR REPLACE FUNCTION procession_log_retention_holds(p_log INT)
RETURNS TABLE (subscription BYTEA, bytes BIGINT, has_members BOOLEAN) LANGUAGE plpgsql STABLE SET enable_sort = off AS $$
DECLARE
    l procession_logs;
    v_oldest procession_log_segments;
    v_kept procession_log_segments;
BEGIN
    SELECT * INTO l FROM procession_logs WHERE id = p_log;
    IF NOT FOUND OR l.trim_unfinished OR num_nonnulls(l.retain_ms, l.retain_bytes) = 0 THEN
        RETURN;
    END IF;
    SELECT * INTO v_oldest FROM procession_log_segments WHERE log = p_log ORDER BY segment LIMIT 1;
    v_kept := procession_log_after_expired(l, v_oldest, NULL);
    RETURN QUERY
    SELECT it, v_kept.bytes_before - needed.bytes_before,
        EXISTS (SELECT FROM procession_log_leaseholders(it) WHERE l.uuid = ANY (logs))
    FROM procession_log_unfinished(p_log, v_oldest.starts, v_kept.starts) it, procession_log_after_expired(l, v_oldest, ARRAY(
        SELECT p.next FROM generate_series(0, cardinality(v_kept.starts) - 1) n
        LEFT JOIN procession_log_progress p ON (p.log, p.subscription, p.partition) = (l.uuid, it, n) ORDER BY n)) needed;
END
$$;

PERFORM procession_log_adopt(VARIADIC ARRAY(SELECT 'procession_log_' || unnest('{encode_headers, stage_deferred, send,
    emptied_version, seed, lock_ticks, tick_backlog, peek, follows_expired, after_expired}'::TEXT[])));

-- Whoever may call procession_send may also use the new function.
DECLARE
    v_role TEXT;
BEGIN
    FOR v_role IN
        SELECT coalesce(nullif(grantee, 0)::regrole::TEXT, 'PUBLIC') FROM pg_proc, aclexplode(proacl)
        WHERE oid = 'procession_send(TEXT, BYTEA, BYTEA)'::regprocedure
    LOOP
        EXECUTE format('GRANT EXECUTE ON FUNCTION procession_log_send TO %s', v_role);
    END LOOP;
END;

INSERT INTO procession_log_migrations VALUES (11);
END $migration$;

SELECT set_config('search_path', current_setting('procession.search_path'), true);
