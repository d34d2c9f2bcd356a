-- Logs in PostgreSQL 13 or later. Apply this file in one transaction. Times are milliseconds since the Unix epoch.
--
-- `procession_send` inserts into a staging table in the caller's transaction. A tick copies the rows that were
-- committed between two snapshots into the log's newest segment, and gives them their offsets.

-- The functions keep this path, so that they find their tables from any schema.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', format('%I, pg_temp', current_schema()), true);

CREATE TABLE procession_log_migrations (version BIGINT PRIMARY KEY);

CREATE TABLE procession_logs (
    id INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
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

-- Each segment is the table procession_log_LOG_SEGMENT. `starts` has its first offset in each partition.
CREATE TABLE procession_log_segments (log INT, segment BIGINT, starts BIGINT[] NOT NULL, PRIMARY KEY (log, segment));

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
CREATE TABLE procession_log_slot (slot INT NOT NULL, since_ms BIGINT NOT NULL);
INSERT INTO procession_log_slot VALUES (0, 0);

-- The recent appends of each writer, so that one can be repeated after a lost reply. Rows are never updated.
CREATE TABLE procession_log_appends (
    writer UUID, number BIGINT, time_ms BIGINT NOT NULL, ends BIGINT[] NOT NULL, PRIMARY KEY (writer, number)
);

-- `progress` is NULL once it is forgotten. `next` is its lowest unfinished offset, and `origin` that of the claim.
CREATE TABLE procession_log_progress (
    log UUID, subscription BYTEA, partition INT, epoch BIGINT NOT NULL, origin TEXT NOT NULL, next BIGINT, progress BYTEA,
    PRIMARY KEY (log, subscription, partition)
) WITH (fillfactor = 50);

CREATE FUNCTION procession_log_now() RETURNS BIGINT LANGUAGE sql AS $$
    SELECT (date_part('epoch', clock_timestamp()) * 1000)::BIGINT
$$;

-- The first eight bytes of the key's SHA-256, big-endian, without the highest bit. Modulo the count, its partition.
CREATE FUNCTION procession_log_hash(key BYTEA) RETURNS BIGINT LANGUAGE sql IMMUTABLE AS $$
    SELECT ('x' || encode(substr(sha256(key), 1, 8), 'hex'))::BIT(64)::BIGINT & 9223372036854775807
$$;

-- Changes when a standby is promoted or a dump is restored.
CREATE FUNCTION procession_log_origin() RETURNS TEXT LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby; connect to the primary' USING ERRCODE = '25006';
    END IF;
    RETURN concat_ws('/', (pg_control_system()).system_identifier, left(pg_walfile_name(pg_current_wal_lsn()), 8),
        'procession_logs'::regclass::oid);
END
$$;

CREATE FUNCTION procession_log_add_segment(p_log INT, p_segment BIGINT, p_starts BIGINT[]) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    EXECUTE format('CREATE TABLE procession_log_%s_%s (
        "offset" BIGINT, time_ms BIGINT NOT NULL, timestamp_ms BIGINT NOT NULL, partition INT, routing INT NOT NULL,
        key BYTEA, headers BYTEA NOT NULL, payload BYTEA, PRIMARY KEY (partition, "offset"))', p_log, p_segment);
    INSERT INTO procession_log_segments VALUES (p_log, p_segment, p_starts);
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
    INSERT INTO procession_logs (name) VALUES (p_name) ON CONFLICT DO NOTHING RETURNING id INTO v_log;
    IF v_log IS NULL THEN
        RETURN (SELECT id FROM procession_logs WHERE name = p_name);
    END IF;
    v_ends := array_fill(0, ARRAY[p_partitions]);
    PERFORM procession_log_add_segment(v_log, 1, v_ends);
    INSERT INTO procession_log_ticks
    VALUES (v_log, 1, procession_log_now(), 1, 1, p_partitions, v_ends, procession_log_origin(), 0, '{}', NULL, NULL, NULL, 0);
    RETURN v_log;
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
    SELECT * INTO STRICT t FROM procession_log_ticks WHERE log = p_log ORDER BY tick DESC LIMIT 1;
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
    PERFORM procession_log_add_segment(p_log, t.segment, t.ends);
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
        PERFORM procession_log_add_segment(t.log, t.segment, t.ends);
    END IF;
    t.tick := t.tick + 1;
    t.time_ms := greatest(t.time_ms, procession_log_now());
    RETURN t;
END
$$;

-- Copies committed records into the log. If the result has a `page_id`, more are left: call it again.
CREATE FUNCTION procession_log_tick(p_log INT, p_page INT DEFAULT 10000) RETURNS procession_log_ticks
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    t procession_log_ticks := procession_log_lock(p_log);
    v_ids BIGINT[];
BEGIN
    IF t.page_id IS NULL THEN
        -- A snapshot does not list its own transaction.
        SELECT pg_snapshot_xmax(s)::TEXT::BIGINT, array_remove(
            ARRAY(SELECT pg_snapshot_xip(s)::TEXT::BIGINT) || pg_current_xact_id_if_assigned()::TEXT::BIGINT, NULL)
        INTO t.next_below, t.next_running FROM pg_current_snapshot() s;
        -- The ranges leave out open transactions, so that their rows are not scanned by every tick.
        v_ids := ARRAY(
            SELECT id FROM (
                SELECT x, x FROM unnest(t.running) x WHERE x < least(t.below, t.next_below) AND x <> ALL (t.next_running)
                UNION ALL
                SELECT lag(x + 1, 1, t.below) OVER (ORDER BY x), x - 1
                FROM unnest(t.next_running || t.next_below) x WHERE x BETWEEN t.below AND t.next_below
            ) ended (low, high), LATERAL (
                SELECT id FROM procession_log_staged WHERE log = p_log AND xid BETWEEN low AND high ORDER BY xid LIMIT p_page + 1
            ) rows LIMIT p_page + 1);
        IF v_ids = '{}' THEN
            t.next_below := NULL; t.next_running := NULL;
            RETURN t;
        ELSIF cardinality(v_ids) > p_page THEN
            t.page_id := 0;
        END IF;
    END IF;
    IF t.page_id IS NOT NULL THEN
        v_ids := ARRAY(
            SELECT id FROM procession_log_staged WHERE log = p_log AND id > t.page_id
                AND (xid < t.next_below AND xid <> ALL (t.next_running) AND (xid >= t.below OR xid = ANY (t.running))) IS TRUE
            ORDER BY id LIMIT p_page);
        t.page_id := v_ids[p_page];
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
    INSERT INTO procession_log_appends VALUES (p_writer, p_number, t.time_ms, t.ends);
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

-- Returns whether the progress was stored. A claim from before a promotion or a restore is refused.
CREATE FUNCTION procession_log_commit(
    p_log UUID, p_subscription BYTEA, p_partition INT, p_epoch BIGINT, p_next BIGINT, p_progress BYTEA)
RETURNS BOOLEAN LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    UPDATE procession_log_progress SET next = p_next, progress = p_progress
    WHERE (log, subscription, partition) = (p_log, p_subscription, p_partition)
        AND epoch = p_epoch AND origin = procession_log_origin() AND progress IS NOT NULL;
    RETURN FOUND;
END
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
    SELECT segment, starts, lead(starts) OVER (ORDER BY segment) INTO v_oldest, v_starts, v_ends
    FROM procession_log_segments WHERE log = p_log ORDER BY segment LIMIT 1;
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
    EXECUTE format('SELECT max((SELECT time_ms FROM procession_log_%s_%s WHERE partition = p ORDER BY "offset" DESC LIMIT 1))
        FROM generate_series(0, $1 - 1) p', p_log, v_oldest) INTO v_time_ms USING cardinality(v_ends);
    IF (coalesce(v_time_ms, 0) <= procession_log_now() - l.retain_ms OR l.retain_bytes <= (
        SELECT sum(pg_total_relation_size(format('procession_log_%s_%s', p_log, segment)))
        FROM procession_log_segments WHERE log = p_log AND segment > v_oldest)) IS NOT TRUE
    THEN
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
    IF EXISTS (
        SELECT FROM procession_logs l,
            LATERAL (SELECT * FROM procession_log_ticks WHERE log = l.id ORDER BY tick DESC LIMIT 1) t
        WHERE EXISTS (SELECT FROM procession_log_staged WHERE slot = v_slot AND log = l.id
            AND (id > t.id_max OR xid >= t.below OR xid = ANY (t.running))))
    THEN
        RETURN false;
    END IF;
    EXECUTE format('TRUNCATE procession_log_staged_%s', v_slot);
    UPDATE procession_log_slot SET slot = v_slot, since_ms = procession_log_now();
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END
$$;

REVOKE ALL ON FUNCTION procession_log_create, procession_send, procession_log_tick, procession_log_resize,
    procession_log_append, procession_log_claim, procession_log_commit, procession_log_trim, procession_log_rotate
FROM PUBLIC;

INSERT INTO procession_log_migrations VALUES (1);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
