-- Notices more kinds of restores, and covers what was created after the backup. Apply this file in one transaction.
--
-- It only adds and replaces functions. It can run twice, because restoring older data removes its version.

-- The additions go into the schema of the existing tables, and the functions keep this path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_logs'::regclass;

-- One statement, so that nothing is applied by a client that continues after an error.
DO $migration$ BEGIN
IF (current_setting('procession.search_path', true) <> '') IS NOT TRUE THEN
    RAISE 'apply this file in one transaction, for example with psql -1' USING ERRCODE = '25P01';
END IF;

-- 1. The origin

-- Tells apart copies whose tables have the same OIDs. A copy of a template is another database. Reloaded data has another
-- transaction id, which vacuum keeps. A snapshot that is restored twice is marked at two times.
CREATE OR REPLACE FUNCTION procession_log_copy() RETURNS TEXT LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN concat_ws(':', (SELECT oid FROM pg_database WHERE datname = current_database()),
        (SELECT xmin FROM procession_log_identity ORDER BY id LIMIT 1),
        (SELECT (date_part('epoch', max(time)) * 1000)::BIGINT FROM procession_log_restores));
END
$$;

-- The origin leaves out the value that this migration finds, so that the upgrade ends no claim and moves no offset.
DO $$
BEGIN
    IF to_regprocedure('procession_log_first_copy()') IS NULL THEN
        EXECUTE format('CREATE FUNCTION procession_log_first_copy() RETURNS TEXT LANGUAGE sql IMMUTABLE AS %L',
            format('SELECT %L::TEXT', procession_log_copy()));
    END IF;
END
$$;

-- Changes when a standby is promoted, the database is copied, or a dump or a marked snapshot is restored.
CREATE OR REPLACE FUNCTION procession_log_origin() RETURNS TEXT LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    v_history TEXT;
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby; connect to the primary' USING ERRCODE = '25006';
    END IF;
    BEGIN
        v_history := (pg_control_system()).system_identifier || '/' || left(pg_walfile_name(pg_current_wal_lsn()), 8);
    EXCEPTION WHEN object_not_in_prerequisite_state OR feature_not_supported OR insufficient_privilege THEN
        -- Some managed servers refuse these functions. Any restart may then be a promotion.
        v_history := procession_log_started();
    END;
    -- Neon keeps timeline 1, and names its own timelines in a setting.
    RETURN concat_ws('/', v_history, nullif(current_setting('neon.timeline_id', true), ''),
        'procession_logs'::regclass::oid, (SELECT count(*) FROM procession_log_restores),
        nullif(procession_log_copy(), procession_log_first_copy()));
END
$$;

-- 2. Epochs

-- A lost history may have issued higher epochs, even where this one has no row. So they continue from the clock.
CREATE OR REPLACE FUNCTION procession_log_claim(
    p_log UUID, p_subscription BYTEA, p_partition INT, p_floor BIGINT, p_next BIGINT, p_start BYTEA)
RETURNS TABLE (epoch BIGINT, progress BYTEA) LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT AS $$
    INSERT INTO procession_log_progress AS p
    SELECT p_log, p_subscription, p_partition,
        greatest(p_floor, (SELECT procession_log_now() FROM procession_log_origins WHERE origin <> here LIMIT 1)),
        here, p_next, p_start
    FROM procession_log_origin() here
    WHERE p_start IS NOT NULL OR EXISTS (
        SELECT FROM procession_log_progress o
        WHERE (log, subscription, partition) = (p_log, p_subscription, p_partition) AND o.progress IS NOT NULL)
    ON CONFLICT (log, subscription, partition) DO UPDATE SET
        epoch = greatest(p.epoch + 1, p_floor, CASE WHEN p.origin <> excluded.origin THEN procession_log_now() END),
        origin = excluded.origin,
        next = CASE WHEN p.progress IS NULL THEN p_next ELSE p.next END,
        progress = coalesce(p.progress, p_start)
    RETURNING p.epoch, p.progress
$$;

-- 3. Resizes

-- Whether the offsets below this one have jumped to the clock. In microseconds, it passed this value in 2001.
CREATE OR REPLACE FUNCTION procession_log_has_jumped(p_offset BIGINT) RETURNS BOOLEAN LANGUAGE sql IMMUTABLE AS $$
    SELECT p_offset >= 1000000000000000
$$;

-- Staged records are routed when they are moved, so senders need not know of a resize.
CREATE OR REPLACE FUNCTION procession_log_resize(p_log INT, p_partitions INT) RETURNS procession_log_ticks
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    t procession_log_ticks := procession_log_lock(p_log);
    -- A lost history may have had the added partitions.
    v_first BIGINT := CASE WHEN procession_log_has_jumped(t.ends[1]) THEN procession_log_now() * 1000 ELSE 0 END;
BEGIN
    IF (p_partitions BETWEEN 1 AND 1024) IS NOT TRUE THEN
        RAISE 'use 1 to 1024 partitions' USING ERRCODE = '22023';
    ELSIF p_partitions = t.partitions THEN
        RETURN t;
    END IF;
    INSERT INTO procession_log_resizes VALUES (p_log, t.routing + 1, t.partitions, p_partitions, t.ends);
    t.ends := t.ends || array_fill(v_first, ARRAY[greatest(p_partitions - cardinality(t.ends), 0)]);
    t.routing := t.routing + 1; t.partitions := p_partitions;
    RETURN procession_log_save(t);
END
$$;

-- Lowers `p_end` past the unused offsets before it, but not below the partition's earliest offset.
CREATE OR REPLACE FUNCTION procession_log_used_end(p_log INT, p_partition INT, p_end BIGINT) RETURNS BIGINT
LANGUAGE plpgsql STABLE SET enable_sort = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    v_oldest procession_log_segments;
    v_low BIGINT; v_high BIGINT := p_end; v_middle BIGINT; v_found BIGINT;
BEGIN
    IF NOT procession_log_has_jumped(p_end) THEN
        RETURN p_end;
    END IF;
    SELECT * INTO v_oldest FROM procession_log_segments WHERE log = p_log ORDER BY segment LIMIT 1;
    v_low := least(coalesce(v_oldest.starts[p_partition + 1], 0), p_end);
    SELECT "offset" INTO v_found FROM procession_log_records
    WHERE log = p_log AND partition = p_partition AND "offset" >= v_low AND "offset" < p_end ORDER BY "offset" DESC LIMIT 1;
    IF FOUND THEN
        RETURN v_found + 1;
    END IF;
    -- A binary search, because segments with their own tables are only read forwards.
    WHILE v_oldest.has_table AND v_low < v_high LOOP
        v_middle := (v_low + v_high) / 2;
        SELECT "offset" INTO v_found FROM procession_log_old_records(p_log, p_partition, v_middle, 1);
        IF v_found < p_end THEN
            v_low := v_found + 1;
        ELSE
            v_high := v_middle;
        END IF;
    END LOOP;
    RETURN v_low;
END
$$;

-- Barriers wait until progress reaches these ends. It may pass a gap only with the next record, which is behind a barrier
-- itself, so no end includes a gap.
CREATE OR REPLACE FUNCTION procession_log_history(p_log INT) RETURNS SETOF procession_log_resizes
LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off AS $$
    SELECT log, routing, before, after,
        ARRAY(SELECT procession_log_used_end(log, n::INT - 1, e) FROM unnest(ends) WITH ORDINALITY u (e, n) ORDER BY n)
    FROM procession_log_resizes WHERE log = p_log ORDER BY routing
$$;

-- The routing epoch for an append: `p_routing`, or 0, which is refused, unless it has `p_partitions` partitions. After
-- a resize was lost, another gets its number.
CREATE OR REPLACE FUNCTION procession_log_routing(p_log INT, p_routing INT, p_partitions INT) RETURNS INT
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT AS $$
BEGIN
    IF p_routing = 1 THEN
        RETURN 1;
    END IF;
    PERFORM FROM procession_log_resizes WHERE log = p_log AND routing = p_routing AND after = p_partitions;
    RETURN CASE WHEN FOUND THEN p_routing ELSE 0 END;
END
$$;

PERFORM procession_log_adopt(VARIADIC ARRAY(SELECT 'procession_log_' || unnest('{copy, first_copy, has_jumped, used_end, routing}'::TEXT[])));

INSERT INTO procession_log_migrations VALUES (10);
END $migration$;

SELECT set_config('search_path', current_setting('procession.search_path'), true);
