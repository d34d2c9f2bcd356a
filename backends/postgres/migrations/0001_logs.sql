-- Logs in PostgreSQL 13 or later. Apply this file in one transaction. Times are milliseconds since the Unix epoch.
--
-- `procession_send` inserts into a staging table in the caller's transaction. A tick copies the rows that were
-- committed between two snapshots into the log's newest segment, and gives them their offsets.

-- The functions keep this path, so that they find their tables from any schema.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', format('%I, pg_temp', current_schema()), true);

-- A release ignores the migrations that it does not know, unless one is breaking.
CREATE TABLE procession_log_migrations (version BIGINT PRIMARY KEY, is_breaking BOOLEAN NOT NULL DEFAULT false);
GRANT SELECT ON procession_log_migrations TO PUBLIC;

CREATE TABLE procession_logs (
    -- Random, so that a process cannot reach another log after the database was recreated.
    id INT PRIMARY KEY DEFAULT ('x' || left(gen_random_uuid()::TEXT, 8))::BIT(30)::INT + 1,
    name TEXT NOT NULL UNIQUE CHECK (octet_length(name) BETWEEN 1 AND 255),
    uuid UUID NOT NULL UNIQUE DEFAULT gen_random_uuid(),
    record_bytes_max INT NOT NULL DEFAULT 1048576,
    segment_bytes BIGINT NOT NULL DEFAULT 67108864,
    retain_ms BIGINT,
    retain_bytes BIGINT,
    trim_unfinished BOOLEAN NOT NULL DEFAULT false
);

-- The newest row of a log is its state. Rows are never updated, so an old snapshot does not slow the lookup.
CREATE TABLE procession_log_ticks (
    log INT NOT NULL,
    tick BIGINT NOT NULL,
    time_ms BIGINT NOT NULL,
    segment BIGINT NOT NULL,
    routing INT NOT NULL,
    partitions INT NOT NULL,
    ends BIGINT[] NOT NULL,
    origin TEXT NOT NULL,
    -- Every staged row of a transaction that had ended in this snapshot is copied.
    below BIGINT NOT NULL,
    running BIGINT[] NOT NULL,
    -- While a large difference is copied in pages: its snapshot, and the last id that is copied.
    next_below BIGINT,
    next_running BIGINT[],
    page_id BIGINT,
    -- The highest id that was ever copied.
    id_max BIGINT NOT NULL,
    PRIMARY KEY (log, tick)
);

-- Each segment is the table procession_log_LOG_SEGMENT. `starts` has its first offset in each partition. No record
-- of an earlier segment is newer than `time_ms`, and none of this one is older.
CREATE TABLE procession_log_segments (
    log INT, segment BIGINT, starts BIGINT[] NOT NULL, time_ms BIGINT NOT NULL, PRIMARY KEY (log, segment)
);

-- `ends` has the end of each partition before the routing epoch began.
CREATE TABLE procession_log_resizes (
    log INT, routing INT, before INT NOT NULL, after INT NOT NULL, ends BIGINT[] NOT NULL, PRIMARY KEY (log, routing)
);

-- A row's lock orders the transactions that send a key. Advisory locks would overflow in a bulk import.
CREATE TABLE procession_log_keys (log INT, hash BIGINT, PRIMARY KEY (log, hash));

CREATE TABLE procession_log_staged (
    -- With a larger cache, a later transaction could take a lower id.
    id BIGINT GENERATED ALWAYS AS IDENTITY (CACHE 1),
    xid BIGINT NOT NULL,
    hash BIGINT NOT NULL,
    timestamp_ms BIGINT NOT NULL,
    log INT NOT NULL,
    key BYTEA NOT NULL,
    headers BYTEA NOT NULL,
    payload BYTEA,
    slot INT NOT NULL,
    PRIMARY KEY (log, id, slot)
) PARTITION BY LIST (slot);
CREATE TABLE procession_log_staged_0 PARTITION OF procession_log_staged FOR VALUES IN (0);
CREATE TABLE procession_log_staged_1 PARTITION OF procession_log_staged FOR VALUES IN (1);
CREATE INDEX ON procession_log_staged (log, xid);

-- The slot that senders fill. Ticks read both, so a sender with an old snapshot may use the other.
CREATE TABLE procession_log_slot (slot INT PRIMARY KEY, since_ms BIGINT NOT NULL);
INSERT INTO procession_log_slot VALUES (0, 0);

-- The recent appends of each writer, so that one can be repeated after a lost reply. Rows are never updated.
CREATE TABLE procession_log_appends (
    writer UUID, number BIGINT, time_ms BIGINT NOT NULL, ends BIGINT[] NOT NULL, PRIMARY KEY (writer, number)
);

-- `progress` is NULL once it is forgotten. `next` is its lowest unfinished offset, and `origin` that of the claim.
CREATE TABLE procession_log_progress (
    log UUID, subscription BYTEA, partition INT, epoch BIGINT NOT NULL, origin TEXT NOT NULL, next BIGINT, progress BYTEA,
    CONSTRAINT procession_log_last_epoch CHECK (epoch < 9007199254740992),
    PRIMARY KEY (log, subscription, partition)
) WITH (fillfactor = 50);

-- A row for each restored copy of the data directory, which the server itself cannot tell from a restart.
CREATE TABLE procession_log_restores (time TIMESTAMPTZ PRIMARY KEY DEFAULT clock_timestamp());

CREATE FUNCTION procession_log_now() RETURNS BIGINT LANGUAGE sql AS $$
    SELECT (date_part('epoch', clock_timestamp()) * 1000)::BIGINT
$$;

-- The first eight bytes of the key's SHA-256, big-endian, without the highest bit. Modulo the count, its partition.
CREATE FUNCTION procession_log_hash(key BYTEA) RETURNS BIGINT LANGUAGE sql IMMUTABLE AS $$
    SELECT ('x' || encode(substr(sha256(key), 1, 8), 'hex'))::BIT(64)::BIGINT & 9223372036854775807
$$;

-- Changes when a standby is promoted, or a dump or a copy is restored.
CREATE FUNCTION procession_log_origin() RETURNS TEXT LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    v_history TEXT;
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby; connect to the primary' USING ERRCODE = '25006';
    END IF;
    BEGIN
        v_history := (pg_control_system()).system_identifier || '/' || left(pg_walfile_name(pg_current_wal_lsn()), 8);
    EXCEPTION WHEN object_not_in_prerequisite_state OR feature_not_supported OR insufficient_privilege THEN
        -- Some managed servers refuse these functions. A promotion is then noticed like a restored copy.
        NULL;
    END;
    RETURN concat_ws('/', v_history, 'procession_logs'::regclass::oid, (SELECT count(*) FROM procession_log_restores));
END
$$;

CREATE FUNCTION procession_log_add_segment(p_log INT, p_segment BIGINT, p_starts BIGINT[], p_time_ms BIGINT) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    EXECUTE format('CREATE TABLE procession_log_%s_%s (
        "offset" BIGINT, time_ms BIGINT NOT NULL, timestamp_ms BIGINT NOT NULL, partition INT, routing INT NOT NULL,
        key BYTEA, headers BYTEA NOT NULL, payload BYTEA, PRIMARY KEY (partition, "offset"))', p_log, p_segment);
    INSERT INTO procession_log_segments VALUES (p_log, p_segment, p_starts, p_time_ms);
END
$$;

CREATE FUNCTION procession_log_raise_emptied() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'the tables procession_log* were truncated, or restored without their data; restore it, or migrate a new schema'
        USING ERRCODE = '55000';
END
$$;

-- Creates the log unless it exists, and returns its id.
CREATE FUNCTION procession_log_create(p_name TEXT, p_partitions INT) RETURNS INT
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_log INT;
    v_ends BIGINT[];
BEGIN
    IF (p_partitions BETWEEN 1 AND 1024) IS NOT TRUE THEN
        RAISE 'use 1 to 1024 partitions' USING ERRCODE = '22023';
    END IF;
    IF (octet_length(p_name) BETWEEN 1 AND 255) IS NOT TRUE THEN
        RAISE 'use a name of 1 to 255 bytes' USING ERRCODE = '22023';
    END IF;
    PERFORM procession_log_raise_emptied() WHERE NOT EXISTS (SELECT FROM procession_log_slot);
    INSERT INTO procession_logs (name) VALUES (p_name) ON CONFLICT (name) DO NOTHING RETURNING id INTO v_log;
    IF v_log IS NULL THEN
        RETURN (SELECT id FROM procession_logs WHERE name = p_name);
    END IF;
    v_ends := array_fill(0, ARRAY[p_partitions]);
    PERFORM procession_log_add_segment(v_log, 1, v_ends, procession_log_now());
    INSERT INTO procession_log_ticks
    VALUES (v_log, 1, procession_log_now(), 1, 1, p_partitions, v_ends, procession_log_origin(), 0, '{}', NULL, NULL, NULL, 0);
    RETURN v_log;
END
$$;

-- Finds a log, creates it if `p_partitions` is given, and changes the settings that are not NULL. A negative limit
-- removes it.
CREATE FUNCTION procession_log_open(
    p_name TEXT, p_partitions INT, p_record_bytes_max INT, p_segment_bytes BIGINT, p_retain_ms BIGINT,
    p_retain_bytes BIGINT, p_trim_unfinished BOOLEAN)
RETURNS procession_logs LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    l procession_logs;
BEGIN
    IF p_partitions IS NOT NULL AND NOT EXISTS (SELECT FROM procession_logs WHERE name = p_name) THEN
        PERFORM procession_log_create(p_name, p_partitions);
    END IF;
    IF num_nonnulls(p_record_bytes_max, p_segment_bytes, p_retain_ms, p_retain_bytes, p_trim_unfinished) > 0 THEN
        UPDATE procession_logs SET record_bytes_max = coalesce(p_record_bytes_max, record_bytes_max),
            segment_bytes = coalesce(p_segment_bytes, segment_bytes),
            retain_ms = nullif(coalesce(p_retain_ms, retain_ms), -1),
            retain_bytes = nullif(coalesce(p_retain_bytes, retain_bytes), -1),
            trim_unfinished = coalesce(p_trim_unfinished, trim_unfinished)
        WHERE name = p_name;
    END IF;
    SELECT * INTO l FROM procession_logs WHERE name = p_name;
    IF NOT FOUND THEN
        RAISE 'the log does not exist; create it first' USING ERRCODE = '42704';
    END IF;
    RETURN l;
END
$$;

-- Sends a record if the caller's transaction commits. Waits for open transactions that have sent the same key.
CREATE FUNCTION procession_send(p_log TEXT, p_key BYTEA, p_payload BYTEA) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_log INT;
    v_bytes_max INT;
    v_hash BIGINT := procession_log_hash(p_key);
BEGIN
    SELECT id, record_bytes_max INTO v_log, v_bytes_max FROM procession_logs WHERE name = p_log;
    IF v_log IS NULL THEN
        RAISE 'log % does not exist; create it first', quote_nullable(p_log) USING ERRCODE = '42704';
    ELSIF p_key IS NULL THEN
        RAISE 'the record has no key; add one' USING ERRCODE = '22004';
    ELSIF length(p_key)::BIGINT + coalesce(length(p_payload), 0) > v_bytes_max THEN
        RAISE 'the record exceeds the limit of % bytes', v_bytes_max USING ERRCODE = '54000';
    END IF;
    -- Locks the row without writing a new version. The id is taken after it, so a key's ids ascend in commit order.
    INSERT INTO procession_log_keys VALUES (v_log, v_hash) ON CONFLICT (log, hash) DO UPDATE SET log = v_log WHERE false;
    INSERT INTO procession_log_staged (xid, hash, timestamp_ms, log, key, headers, payload, slot)
    SELECT pg_current_xact_id()::TEXT::BIGINT, v_hash, procession_log_now(), v_log, p_key, '', p_payload, slot
    FROM procession_log_slot;
    IF NOT FOUND THEN
        PERFORM procession_log_raise_emptied();
    END IF;
END
$$;

-- The same for text, which is sent as UTF-8.
CREATE FUNCTION procession_send(p_log TEXT, p_key TEXT, p_payload TEXT) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM procession_send(p_log, convert_to(p_key, 'UTF8'), convert_to(p_payload, 'UTF8'));
END
$$;

-- Like `procession_send`, for several records with headers. The caller has checked their keys and sizes.
CREATE FUNCTION procession_log_stage(
    p_uuid UUID, p_timestamps BIGINT[], p_keys BYTEA[], p_headers BYTEA[], p_payloads BYTEA[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_log INT := (SELECT id FROM procession_logs WHERE uuid = p_uuid);
BEGIN
    IF v_log IS NULL THEN
        RAISE 'the log is not in the database and schema of this transaction' USING ERRCODE = '42704';
    END IF;
    -- In one order, so that two calls cannot deadlock.
    INSERT INTO procession_log_keys SELECT DISTINCT v_log, procession_log_hash(k) FROM unnest(p_keys) k ORDER BY 2
    ON CONFLICT (log, hash) DO UPDATE SET log = v_log WHERE false;
    INSERT INTO procession_log_staged (xid, hash, timestamp_ms, log, key, headers, payload, slot)
    SELECT pg_current_xact_id()::TEXT::BIGINT, procession_log_hash(key), coalesce(at, procession_log_now()), v_log,
        key, headers, payload, (SELECT slot FROM procession_log_slot)
    FROM unnest(p_timestamps, p_keys, p_headers, p_payloads) WITH ORDINALITY r (at, key, headers, payload, n) ORDER BY n;
END
$$;

-- The same for one record, whose `procession_log_hash` the caller has computed. Arrays, sorts and the hash would take a
-- third of the time.
CREATE FUNCTION procession_log_stage_one(
    p_uuid UUID, p_hash BIGINT, p_timestamp BIGINT, p_key BYTEA, p_headers BYTEA, p_payload BYTEA) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_log INT;
    v_slot INT;
    v_xid BIGINT := pg_current_xact_id()::TEXT::BIGINT;
BEGIN
    SELECT id, (SELECT slot FROM procession_log_slot) INTO v_log, v_slot FROM procession_logs WHERE uuid = p_uuid;
    IF v_log IS NULL THEN
        RAISE 'the log is not in the database and schema of this transaction' USING ERRCODE = '42704';
    END IF;
    INSERT INTO procession_log_keys VALUES (v_log, p_hash) ON CONFLICT (log, hash) DO UPDATE SET log = v_log WHERE false;
    p_timestamp := coalesce(p_timestamp, procession_log_now());
    INSERT INTO procession_log_staged (xid, hash, timestamp_ms, log, key, headers, payload, slot)
    VALUES (v_xid, p_hash, p_timestamp, v_log, p_key, p_headers, p_payload, v_slot);
END
$$;

CREATE FUNCTION procession_log_state(p_log INT) RETURNS procession_log_ticks LANGUAGE plpgsql STABLE AS $$
DECLARE
    t procession_log_ticks;
BEGIN
    SELECT * INTO t FROM procession_log_ticks WHERE log = p_log ORDER BY tick DESC LIMIT 1;
    IF NOT FOUND THEN
        RAISE 'the log was dropped, or this is another database' USING ERRCODE = '42704';
    END IF;
    RETURN t;
END
$$;

-- Takes the log's lock until the transaction ends, and returns its state.
CREATE FUNCTION procession_log_lock(p_log INT) RETURNS procession_log_ticks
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
    PERFORM pg_advisory_xact_lock('procession_logs'::regclass::oid::INT, p_log);
    t := procession_log_state(p_log);
    IF t.origin = v_origin THEN
        RETURN t;
    END IF;
    -- Transaction ids may be those of another cluster. Rows that were staged here since have ids above `id_max`.
    DELETE FROM procession_log_staged WHERE log = p_log AND id <= t.id_max
        AND (xid < t.below AND xid <> ALL (t.running) OR id <= t.page_id AND xid < t.next_below AND xid <> ALL (t.next_running));
    UPDATE procession_log_staged SET xid = 0 WHERE log = p_log;
    t.below := 0; t.running := '{}'; t.next_below := NULL; t.next_running := NULL; t.page_id := NULL;
    -- Offsets that the lost history had assigned must not be used again, so they continue from the clock.
    t.ends := ARRAY(SELECT greatest(e, procession_log_now() * 1000) FROM unnest(t.ends) WITH ORDINALITY u (e, n) ORDER BY n);
    t.tick := greatest(t.tick + 1, procession_log_now() * 1000);
    t.origin := v_origin; t.segment := t.segment + 1;
    PERFORM procession_log_add_segment(p_log, t.segment, t.ends, t.time_ms);
    INSERT INTO procession_log_ticks SELECT (t).*;
    RETURN t;
END
$$;

-- The state for the next write, with a new segment if the newest is full.
CREATE FUNCTION procession_log_advance(t procession_log_ticks) RETURNS procession_log_ticks
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF pg_table_size(format('procession_log_%s_%s', t.log, t.segment))
        >= (SELECT segment_bytes FROM procession_logs WHERE id = t.log) THEN
        t.segment := t.segment + 1;
        PERFORM procession_log_add_segment(t.log, t.segment, t.ends, t.time_ms);
    END IF;
    t.tick := t.tick + 1;
    t.time_ms := greatest(t.time_ms, procession_log_now());
    RETURN t;
END
$$;

-- Some of the staged rows whose transactions have ended between the snapshot of `t` and a later one.
CREATE FUNCTION procession_log_ended(t procession_log_ticks, p_below BIGINT, p_running BIGINT[], p_limit INT)
RETURNS TABLE (id BIGINT, bytes INT) LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off SET enable_bitmapscan = off
SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    -- The ranges leave out open transactions, so that their rows are not scanned by every tick.
    RETURN QUERY
        SELECT rows.* FROM (
            SELECT x, x FROM unnest(t.running) x WHERE x < least(t.below, p_below) AND x <> ALL (p_running)
            UNION ALL
            SELECT lag(x + 1, 1, t.below) OVER (ORDER BY x), x - 1
            FROM unnest(p_running || p_below) x WHERE x BETWEEN t.below AND p_below
        ) ended (low, high), LATERAL (
            SELECT s.id, length(key) + length(headers) + coalesce(length(payload), 0)
            FROM procession_log_staged s WHERE log = t.log AND xid BETWEEN low AND high ORDER BY xid LIMIT p_limit
        ) rows LIMIT p_limit;
END
$$;

-- Copies committed records into the log. If the result has a `page_id`, more are left: call it again.
CREATE FUNCTION procession_log_tick(p_log INT, p_page INT DEFAULT 10000) RETURNS procession_log_ticks
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    t procession_log_ticks := procession_log_lock(p_log);
    v_bytes_max CONSTANT BIGINT := 8388608;
    v_ids BIGINT[];
    v_bytes BIGINT;
BEGIN
    IF t.page_id IS NULL THEN
        -- A snapshot does not list its own transaction.
        SELECT pg_snapshot_xmax(s)::TEXT::BIGINT, array_remove(
            ARRAY(SELECT pg_snapshot_xip(s)::TEXT::BIGINT) || pg_current_xact_id_if_assigned()::TEXT::BIGINT, NULL)
        INTO t.next_below, t.next_running FROM pg_current_snapshot() s;
        SELECT array_agg(id), sum(bytes) INTO v_ids, v_bytes FROM procession_log_ended(t, t.next_below, t.next_running, p_page + 1);
        IF v_ids IS NULL THEN
            t.next_below := NULL; t.next_running := NULL;
            RETURN t;
        ELSIF cardinality(v_ids) > p_page OR v_bytes > v_bytes_max THEN
            t.page_id := 0;
        END IF;
    END IF;
    IF t.page_id IS NOT NULL THEN
        SELECT coalesce(array_agg(id), '{}'), max(total), max(id) INTO v_ids, v_bytes, t.page_id FROM (
            SELECT id, bytes, sum(bytes) OVER (ORDER BY id) AS total FROM (
                SELECT id, length(key) + length(headers) + coalesce(length(payload), 0) AS bytes
                FROM procession_log_staged WHERE log = p_log AND id > t.page_id
                    AND (xid < t.next_below AND xid <> ALL (t.next_running) AND (xid >= t.below OR xid = ANY (t.running))) IS TRUE
                ORDER BY id LIMIT p_page) rows
        ) page WHERE total - bytes < v_bytes_max;
        IF cardinality(v_ids) < p_page AND v_bytes < v_bytes_max THEN
            t.page_id := NULL;
        END IF;
    END IF;
    IF t.page_id IS NULL THEN
        t.below := t.next_below; t.running := t.next_running; t.next_below := NULL; t.next_running := NULL;
    END IF;
    t := procession_log_advance(t);
    t.id_max := greatest(t.id_max, (SELECT max(n) FROM unnest(v_ids) n));
    EXECUTE format('WITH copied AS (
            INSERT INTO procession_log_%s_%s
            SELECT $3[p + 1] + row_number() OVER (PARTITION BY p ORDER BY id) - 1, $4, timestamp_ms, p, $5, key, headers, payload
            FROM (SELECT *, (hash %% $6)::INT AS p FROM procession_log_staged WHERE log = $1 AND id = ANY ($2)) s
            RETURNING partition
        )
        SELECT array_agg(e + coalesce(count, 0) ORDER BY n) FROM unnest($3) WITH ORDINALITY u (e, n)
        LEFT JOIN (SELECT partition + 1 AS n, count(*) FROM copied GROUP BY 1) c USING (n)', p_log, t.segment)
    INTO t.ends USING p_log, v_ids, t.ends, t.time_ms, t.routing, t.partitions;
    INSERT INTO procession_log_ticks SELECT (t).*;
    RETURN t;
END
$$;

-- Whether a tick after the state `t` has something to do.
CREATE FUNCTION procession_log_has_work(t procession_log_ticks, p_origin TEXT) RETURNS BOOLEAN LANGUAGE plpgsql AS $$
BEGIN
    RETURN t.origin <> p_origin OR t.page_id IS NOT NULL OR EXISTS (SELECT FROM pg_current_snapshot() s,
        procession_log_ended(t, pg_snapshot_xmax(s)::TEXT::BIGINT, ARRAY(SELECT pg_snapshot_xip(s)::TEXT::BIGINT), 1));
END
$$;

-- Waits up to `p_wait_ms` until some of the logs have committed records, or another state than `p_seen`. Returns their
-- positions in `p_logs`.
CREATE FUNCTION procession_log_wait(p_logs INT[], p_seen BIGINT[], p_wait_ms INT) RETURNS SETOF INT
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    t procession_log_ticks;
    v_origin TEXT := procession_log_origin();
    v_until BIGINT := procession_log_now() + p_wait_ms;
    v_checked TEXT;
    v_changed INT[];
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'this function needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    LOOP
        -- Nothing changes until a transaction ends.
        IF v_checked IS DISTINCT FROM pg_current_snapshot()::TEXT THEN
            v_checked := pg_current_snapshot()::TEXT;
            BEGIN
                FOR n IN 1 .. cardinality(p_logs) LOOP
                    SELECT * INTO t FROM procession_log_ticks WHERE log = p_logs[n] ORDER BY tick DESC LIMIT 1;
                    IF t.tick IS DISTINCT FROM p_seen[n] OR procession_log_has_work(t, v_origin) THEN
                        v_changed := v_changed || n;
                    END IF;
                END LOOP;
                -- Releases the table locks, which would keep the staging table from being emptied.
                RAISE SQLSTATE 'P0100';
            EXCEPTION WHEN SQLSTATE 'P0100' THEN
                NULL;
            END;
        END IF;
        EXIT WHEN v_changed IS NOT NULL OR procession_log_now() NOT BETWEEN v_until - p_wait_ms AND v_until - 1;
        PERFORM pg_sleep(0.01);
    END LOOP;
    RETURN QUERY SELECT unnest(v_changed);
END
$$;

-- Copies committed records, and returns the state. Unless it is complete, records that were committed before the call
-- may be left.
CREATE FUNCTION procession_log_poll(p_log INT, p_seen BIGINT)
RETURNS TABLE (tick BIGINT, routing INT, partitions INT, ends BIGINT[], is_paging BOOLEAN, is_complete BOOLEAN)
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    t procession_log_ticks := procession_log_state(p_log);
    v_has_work BOOLEAN := procession_log_has_work(t, procession_log_origin());
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'this function needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    -- The caller has seen a later state, so the database is a restored copy.
    IF t.tick < p_seen THEN
        INSERT INTO procession_log_restores SELECT WHERE (procession_log_lock(p_log)).tick < p_seen;
        v_has_work := true;
    END IF;
    is_complete := true;
    IF v_has_work THEN
        is_complete := (procession_log_lock(p_log)).page_id IS NULL;
        t := procession_log_tick(p_log);
    END IF;
    RETURN QUERY SELECT t.tick, t.routing, t.partitions, t.ends, t.page_id IS NOT NULL, is_complete AND t.page_id IS NULL;
END
$$;

-- Returns the records of each request, and then a row without `routing`, whose offset is the next to read. In that
-- row, the times are the partition's earliest offset and its end; the end is NULL if it does not exist.
CREATE FUNCTION procession_log_read(
    p_log INT, p_partitions INT[], p_froms BIGINT[], p_records BIGINT[], p_bytes BIGINT[],
    p_records_left BIGINT, p_bytes_left BIGINT)
RETURNS TABLE ("offset" BIGINT, routing INT, time_ms BIGINT, timestamp_ms BIGINT, key BYTEA, headers BYTEA, payload BYTEA)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    v_ends BIGINT[] := (procession_log_state(p_log)).ends;
    v_starts BIGINT[] := (SELECT starts FROM procession_log_segments WHERE log = p_log ORDER BY segment LIMIT 1);
    v_total BIGINT := 0;
    v_count BIGINT; v_bytes BIGINT; v_size BIGINT; v_next BIGINT; v_segment BIGINT; v_limit BIGINT; v_found BIGINT;
    p INT;
BEGIN
    FOR n IN 1 .. cardinality(p_partitions) LOOP
        p := p_partitions[n] + 1; v_next := p_froms[n]; v_count := 0; v_bytes := 0;
        <<segments>>
        WHILE v_next BETWEEN coalesce(v_starts[p], 0) AND v_ends[p] - 1 LOOP
            v_limit := least(greatest(p_records[n], 1) - v_count, greatest(p_records_left, 1) - v_total);
            EXIT WHEN v_limit <= 0;
            SELECT segment INTO v_segment FROM procession_log_segments
            WHERE log = p_log AND coalesce(starts[p], 0) <= v_next ORDER BY segment DESC LIMIT 1;
            v_found := 0;
            FOR "offset", routing, time_ms, timestamp_ms, key, headers, payload IN EXECUTE format(
                'SELECT "offset", routing, time_ms, timestamp_ms, key, headers, payload FROM procession_log_%s_%s
                WHERE partition = $1 AND "offset" >= $2 ORDER BY "offset" LIMIT $3', p_log, v_segment)
                USING p - 1, v_next, v_limit
            LOOP
                v_size := coalesce(length(key), 0) + length(headers) + coalesce(length(payload), 0);
                EXIT segments WHEN v_count > 0 AND v_bytes + v_size > p_bytes[n] OR v_total > 0 AND v_size > p_bytes_left;
                RETURN NEXT;
                v_next := "offset" + 1; v_found := v_found + 1; v_count := v_count + 1; v_total := v_total + 1;
                v_bytes := v_bytes + v_size; p_bytes_left := p_bytes_left - v_size;
            END LOOP;
            EXIT WHEN v_found = v_limit;
            v_next := coalesce((SELECT starts[p] FROM procession_log_segments
                WHERE log = p_log AND segment = v_segment + 1), v_ends[p]);
        END LOOP;
        RETURN QUERY SELECT v_next, NULL::INT, coalesce(v_starts[p], 0), v_ends[p], NULL::BYTEA, NULL::BYTEA, NULL::BYTEA;
    END LOOP;
EXCEPTION WHEN undefined_table THEN
    RAISE 'retention has dropped a segment during the read' USING ERRCODE = '40001';
END
$$;

-- The first offset at or after a time in each partition, or its end. Without a time, its earliest offset.
CREATE FUNCTION procession_log_find(p_log INT, p_time_ms BIGINT) RETURNS BIGINT[]
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_ends BIGINT[] := (procession_log_state(p_log)).ends;
    v_segment BIGINT := (SELECT max(segment) FROM procession_log_segments WHERE log = p_log AND time_ms < p_time_ms);
    v_offsets BIGINT[] := coalesce((SELECT starts FROM procession_log_segments
        WHERE log = p_log AND segment > coalesce(v_segment, 0) ORDER BY segment LIMIT 1), v_ends);
    p INT; v_first BIGINT;
BEGIN
    v_offsets := v_offsets || array_fill(0::BIGINT, ARRAY[cardinality(v_ends) - cardinality(v_offsets)]);
    IF v_segment IS NOT NULL THEN
        FOR p, v_first IN EXECUTE format(
            'SELECT partition, min("offset") FROM procession_log_%s_%s WHERE time_ms >= $1 GROUP BY 1', p_log, v_segment)
            USING p_time_ms
        LOOP
            v_offsets[p + 1] := v_first;
        END LOOP;
    END IF;
    RETURN v_offsets;
EXCEPTION WHEN undefined_table THEN
    RAISE 'retention has dropped a segment during the read' USING ERRCODE = '40001';
END
$$;

CREATE FUNCTION procession_log_history(p_log INT) RETURNS SETOF procession_log_resizes
LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT AS $$
    SELECT * FROM procession_log_resizes WHERE log = p_log ORDER BY routing
$$;

-- Staged records are routed when they are copied, so senders need not know of a resize.
CREATE FUNCTION procession_log_resize(p_log INT, p_partitions INT) RETURNS procession_log_ticks
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    t procession_log_ticks := procession_log_lock(p_log);
BEGIN
    IF (p_partitions BETWEEN 1 AND 1024) IS NOT TRUE THEN
        RAISE 'use 1 to 1024 partitions' USING ERRCODE = '22023';
    ELSIF p_partitions <> t.partitions THEN
        INSERT INTO procession_log_resizes VALUES (p_log, t.routing + 1, t.partitions, p_partitions, t.ends);
        t.ends := t.ends || array_fill(0::BIGINT, ARRAY[greatest(p_partitions - cardinality(t.ends), 0)]);
        t.tick := t.tick + 1; t.routing := t.routing + 1; t.partitions := p_partitions;
        INSERT INTO procession_log_ticks SELECT (t).*;
    END IF;
    RETURN t;
END
$$;

-- Appends records behind every staged one that is committed. Returns the ends after them, from which the caller
-- derives their offsets; a repeat returns the same. Returns NULL, and appends nothing, if the routing epoch has changed
-- or staged records are left.
CREATE FUNCTION procession_log_append(
    p_log INT, p_writer UUID, p_number BIGINT, p_routing INT,
    p_partitions INT[], p_timestamps BIGINT[], p_keys BYTEA[], p_headers BYTEA[], p_payloads BYTEA[])
RETURNS BIGINT[] LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off AS $$
DECLARE
    t procession_log_ticks := procession_log_lock(p_log);
    -- A page may complete an older difference, which lacks the commits since.
    v_was_paging BOOLEAN := t.page_id IS NOT NULL;
    v_last procession_log_appends;
BEGIN
    SELECT * INTO v_last FROM procession_log_appends WHERE writer = p_writer ORDER BY number DESC LIMIT 1;
    IF v_last.number = p_number THEN
        RETURN v_last.ends;
    ELSIF v_last.number > p_number THEN
        RAISE 'the writer has stored a later batch' USING ERRCODE = '55000';
    END IF;
    t := procession_log_tick(p_log);
    IF v_was_paging OR t.page_id IS NOT NULL OR t.routing <> p_routing THEN
        RETURN NULL;
    END IF;
    t := procession_log_advance(t);
    EXECUTE format('INSERT INTO procession_log_%s_%s
        SELECT $1[p + 1] + row_number() OVER (PARTITION BY p ORDER BY n) - 1, $2, coalesce(at, $2), p, $3, key, headers, payload
        FROM unnest($4, $5, $6, $7, $8) WITH ORDINALITY r (p, at, key, headers, payload, n)', p_log, t.segment)
    USING t.ends, t.time_ms, t.routing, p_partitions, p_timestamps, p_keys, p_headers, p_payloads;
    SELECT array_agg(e + coalesce(count, 0) ORDER BY n) INTO t.ends FROM unnest(t.ends) WITH ORDINALITY u (e, n)
    LEFT JOIN (SELECT p + 1 AS n, count(*) FROM unnest(p_partitions) p GROUP BY 1) c USING (n);
    INSERT INTO procession_log_ticks SELECT (t).*;
    INSERT INTO procession_log_appends VALUES (p_writer, p_number, procession_log_now(), t.ends);
    RETURN t.ends;
END
$$;

-- Raises the epoch, and returns it with the progress. Returns no row for a new key without a start.
CREATE FUNCTION procession_log_claim(
    p_log UUID, p_subscription BYTEA, p_partition INT, p_floor BIGINT, p_next BIGINT, p_start BYTEA)
RETURNS TABLE (epoch BIGINT, progress BYTEA) LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT AS $$
    INSERT INTO procession_log_progress AS p
    SELECT p_log, p_subscription, p_partition, p_floor, procession_log_origin(), p_next, p_start
    WHERE p_start IS NOT NULL OR EXISTS (
        SELECT FROM procession_log_progress o
        WHERE (log, subscription, partition) = (p_log, p_subscription, p_partition) AND o.progress IS NOT NULL)
    ON CONFLICT (log, subscription, partition) DO UPDATE SET
        -- The lost history may have issued higher epochs, so they continue from the clock.
        epoch = greatest(p.epoch + 1, p_floor, CASE WHEN p.origin <> excluded.origin THEN procession_log_now() END),
        origin = excluded.origin,
        next = CASE WHEN p.progress IS NULL THEN p_next ELSE p.next END,
        progress = coalesce(p.progress, p_start)
    RETURNING p.epoch, p.progress
$$;

-- Stores progress, and returns for each commit whether it did, and the epoch of the key if it has progress. A claim from
-- before a promotion or a restore is refused, as if there were a newer one.
CREATE FUNCTION procession_log_commit(
    p_logs UUID[], p_subscriptions BYTEA[], p_partitions INT[], p_epochs BIGINT[], p_nexts BIGINT[], p_progress BYTEA[])
RETURNS TABLE (is_stored BOOLEAN, newest BIGINT) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    v_origin TEXT := procession_log_origin();
BEGIN
    FOR n IN 1 .. cardinality(p_logs) LOOP
        UPDATE procession_log_progress SET next = p_nexts[n], progress = p_progress[n]
        WHERE log = p_logs[n] AND subscription = p_subscriptions[n] AND partition = p_partitions[n]
            AND epoch = p_epochs[n] AND origin = v_origin AND progress IS NOT NULL;
        is_stored := FOUND;
        IF NOT is_stored THEN
            SELECT CASE WHEN origin = v_origin THEN epoch ELSE greatest(epoch, p_epochs[n] + 1) END INTO newest
            FROM procession_log_progress
            WHERE log = p_logs[n] AND subscription = p_subscriptions[n] AND partition = p_partitions[n]
                AND progress IS NOT NULL;
        END IF;
        RETURN NEXT;
    END LOOP;
END
$$;

CREATE FUNCTION procession_log_progress_of(p_log UUID, p_subscription BYTEA, p_partition INT) RETURNS BYTEA
LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT AS $$
    SELECT progress FROM procession_log_progress WHERE (log, subscription, partition) = (p_log, p_subscription, p_partition)
$$;

CREATE FUNCTION procession_log_list() RETURNS TABLE (log UUID, subscription BYTEA, "partition" INT)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT AS $$
    SELECT log, subscription, partition FROM procession_log_progress WHERE progress IS NOT NULL
$$;

-- Keeps the epoch, so that it is never used again.
CREATE FUNCTION procession_log_forget(p_log UUID, p_subscription BYTEA, p_partition INT) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT AS $$
    UPDATE procession_log_progress SET next = NULL, progress = NULL
    WHERE (log, subscription, partition) = (p_log, p_subscription, p_partition)
$$;

-- Drops the oldest segment if retention allows it, and returns whether it did.
CREATE FUNCTION procession_log_trim(p_log INT) RETURNS BOOLEAN
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '20ms' AS $$
DECLARE
    l procession_logs;
    v_oldest BIGINT;
    v_starts BIGINT[];
    v_ends BIGINT[];
    v_time_ms BIGINT;
BEGIN
    SELECT * INTO STRICT l FROM procession_logs WHERE id = p_log;
    SELECT segment, starts, lead(starts) OVER w, lead(time_ms) OVER w INTO v_oldest, v_starts, v_ends, v_time_ms
    FROM procession_log_segments WHERE log = p_log WINDOW w AS (ORDER BY segment) ORDER BY segment LIMIT 1;
    -- A subscription has finished nothing in a partition that it has not claimed yet.
    IF v_ends IS NULL OR NOT l.trim_unfinished AND EXISTS (
        SELECT FROM (SELECT DISTINCT subscription FROM procession_log_progress WHERE log = l.uuid AND progress IS NOT NULL) s
        CROSS JOIN unnest(v_starts, v_ends) WITH ORDINALITY u (low, high, n)
        LEFT JOIN procession_log_progress p
            ON (p.log, p.subscription, p.partition) = (l.uuid, s.subscription, n - 1) AND p.progress IS NOT NULL
        WHERE greatest(p.next, low, 0) < high)
    THEN
        RETURN false;
    END IF;
    IF (v_time_ms <= procession_log_now() - l.retain_ms OR l.retain_bytes <= (
        SELECT sum(pg_total_relation_size(format('procession_log_%s_%s', p_log, segment)))
        FROM procession_log_segments WHERE log = p_log AND segment > v_oldest)) IS NOT TRUE
    THEN
        RETURN false;
    END IF;
    -- pg_dump fails if a table is dropped between its snapshot and its lock.
    IF EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'pg_dump' AND datname = current_database()) THEN
        RETURN false;
    END IF;
    EXECUTE format('DROP TABLE procession_log_%s_%s', p_log, v_oldest);
    DELETE FROM procession_log_segments WHERE log = p_log AND segment = v_oldest;
    RETURN true;
EXCEPTION WHEN lock_not_available OR undefined_table THEN
    -- It is being read, or another process has dropped it.
    RETURN false;
END
$$;

-- A log that has rows in this slot that are not copied.
CREATE FUNCTION procession_log_uncopied(p_slot INT) RETURNS INT LANGUAGE sql SET search_path FROM CURRENT
SET enable_seqscan = off SET jit = off AS $$
    SELECT l.id FROM procession_logs l,
        LATERAL (SELECT * FROM procession_log_ticks WHERE log = l.id ORDER BY tick DESC LIMIT 1) t
    WHERE (SELECT max(id) FROM procession_log_staged WHERE slot = p_slot AND log = l.id) > t.id_max
        OR (SELECT max(xid) FROM procession_log_staged WHERE slot = p_slot AND log = l.id) >= t.below
        OR EXISTS (SELECT FROM unnest(t.running) x, LATERAL (
            SELECT FROM procession_log_staged WHERE slot = p_slot AND log = l.id AND xid = x LIMIT 1) rows)
    LIMIT 1
$$;

-- Empties the slot that senders have left, if all its rows are copied, and switches to it. Returns whether it did.
CREATE FUNCTION procession_log_rotate() RETURNS BOOLEAN
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '20ms' AS $$
DECLARE
    v_slot INT;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'this function needs READ COMMITTED' USING ERRCODE = '25000';
    END IF;
    -- TRUNCATE ignores snapshots. The minute lets a pg_dump that has taken its snapshot lock the table.
    SELECT 1 - slot INTO v_slot FROM procession_log_slot WHERE since_ms < procession_log_now() - 60000 FOR UPDATE SKIP LOCKED;
    IF v_slot IS NULL THEN
        RETURN false;
    END IF;
    EXECUTE format('LOCK TABLE procession_log_staged_%s', v_slot);
    IF procession_log_uncopied(v_slot) IS NOT NULL THEN
        RETURN false;
    END IF;
    EXECUTE format('TRUNCATE procession_log_staged_%s', v_slot);
    UPDATE procession_log_slot SET slot = v_slot, since_ms = procession_log_now();
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END
$$;

-- Does one step of housekeeping, and returns whether more may be left. Each step is a short transaction.
CREATE FUNCTION procession_log_maintain(p_log INT) RETURNS BOOLEAN
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off AS $$
DECLARE
    t procession_log_ticks := procession_log_state(p_log);
    v_now BIGINT := procession_log_now();
    v_deleted BIGINT;
    v_retain_ms BIGINT := (SELECT retain_ms FROM procession_logs WHERE id = p_log);
    v_log INT;
BEGIN
    -- One process at a time.
    IF NOT pg_try_advisory_xact_lock('procession_logs'::regclass::oid::INT, -p_log) THEN
        RETURN false;
    END IF;
    IF procession_log_trim(p_log) THEN
        RETURN true;
    END IF;
    -- A log that no process has open must not keep the staging table from being emptied.
    SELECT procession_log_uncopied(1 - slot) INTO v_log FROM procession_log_slot WHERE since_ms < v_now - 60000;
    IF v_log IS NOT NULL THEN
        PERFORM procession_log_tick(v_log);
        RETURN true;
    END IF;
    -- The newest segment is never dropped, so a quiet log needs a new one.
    IF EXISTS (SELECT FROM procession_log_segments WHERE log = p_log AND segment = t.segment
        AND time_ms < v_now - v_retain_ms / 4 AND (SELECT sum(e) FROM unnest(t.ends) e) > (SELECT sum(s) FROM unnest(starts) s))
    THEN
        t := procession_log_lock(p_log);
        t.tick := t.tick + 1; t.segment := t.segment + 1;
        PERFORM procession_log_add_segment(p_log, t.segment, t.ends, t.time_ms);
        INSERT INTO procession_log_ticks SELECT (t).*;
    END IF;
    DELETE FROM procession_log_ticks WHERE log = p_log AND tick < t.tick;
    -- A writer repeats an append for 30 s.
    DELETE FROM procession_log_appends WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM procession_log_appends WHERE time_ms < v_now - 600000 FOR UPDATE SKIP LOCKED));
    -- A key's row is needed only while it is locked. Some are kept, so that a small set of keys causes no churn.
    DELETE FROM procession_log_keys WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM procession_log_keys WHERE log = p_log
            AND hash > (SELECT hash FROM procession_log_keys WHERE log = p_log ORDER BY hash OFFSET 20000 LIMIT 1)
        LIMIT 5000 FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_deleted = ROW_COUNT;
    -- Last, because it locks a staging table until the transaction ends.
    PERFORM procession_log_rotate();
    RETURN v_deleted = 5000;
END
$$;

-- Deletes a log with its records and the progress of its subscriptions. Only the owner of the tables may call it.
CREATE FUNCTION procession_log_drop(p_name TEXT) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    l procession_logs := procession_log_open(p_name, NULL, NULL, NULL, NULL, NULL, NULL);
    v_segment BIGINT;
BEGIN
    -- Waits for housekeeping. The next rotation removes the staged rows.
    PERFORM pg_advisory_xact_lock('procession_logs'::regclass::oid::INT, -l.id);
    PERFORM procession_log_lock(l.id);
    FOR v_segment IN DELETE FROM procession_log_segments WHERE log = l.id RETURNING segment LOOP
        EXECUTE format('DROP TABLE procession_log_%s_%s', l.id, v_segment);
    END LOOP;
    DELETE FROM procession_logs WHERE id = l.id;
    DELETE FROM procession_log_ticks WHERE log = l.id;
    DELETE FROM procession_log_resizes WHERE log = l.id;
    DELETE FROM procession_log_keys WHERE log = l.id;
    DELETE FROM procession_log_progress WHERE log = l.uuid;
END
$$;

REVOKE ALL ON FUNCTION procession_log_create, procession_log_open, procession_send(TEXT, BYTEA, BYTEA), procession_log_stage_one,
    procession_log_stage, procession_log_tick, procession_log_wait, procession_log_poll, procession_log_read, procession_log_find,
    procession_log_history, procession_log_resize, procession_log_append, procession_log_claim, procession_log_commit,
    procession_log_progress_of, procession_log_list, procession_log_forget, procession_log_trim, procession_log_rotate,
    procession_log_maintain, procession_log_drop
FROM PUBLIC;

INSERT INTO procession_log_migrations VALUES (1);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
