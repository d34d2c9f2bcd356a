-- Commits progress and outputs together. Apply this file in one transaction.

SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', format('%I, pg_temp', current_schema()), true);

CREATE TABLE procession_log_identity (id UUID PRIMARY KEY);
INSERT INTO procession_log_identity VALUES (gen_random_uuid());

-- Equal for two connections if one transaction can write the logs of both. A failover does not change it.
CREATE FUNCTION procession_log_home() RETURNS TEXT LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT AS $$
    SELECT concat_ws('/', id, current_database()) FROM procession_log_identity
$$;

-- Like procession_log_commit, and appends the records of each commit that it stores. `p_commit_of` and `p_target_of`
-- have the position of each record's commit and of its log in `p_targets`. Returns no rows, and stores nothing, if the
-- routing epoch of a target has changed or it has staged records left.
CREATE FUNCTION procession_log_commit_with(
    p_logs UUID[], p_subscriptions BYTEA[], p_partitions INT[], p_epochs BIGINT[], p_nexts BIGINT[], p_progress BYTEA[],
    p_targets UUID[], p_routings INT[], p_commit_of INT[], p_target_of INT[],
    p_places INT[], p_timestamps BIGINT[], p_keys BYTEA[], p_headers BYTEA[], p_payloads BYTEA[])
RETURNS TABLE (is_stored BOOLEAN, newest BIGINT) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET jit = off AS $$
DECLARE
    t procession_log_ticks;
    v_ids INT[];
    v_stored BOOLEAN[];
    v_newest BIGINT[];
    v_target RECORD;
    v_batch RECORD;
BEGIN
    -- The logs are locked in one order and before the progress, so that two calls cannot deadlock.
    FOR v_target IN
        SELECT l.id, u.n::INT FROM unnest(p_targets) WITH ORDINALITY u (uuid, n) LEFT JOIN procession_logs l USING (uuid)
        WHERE u.n = ANY (p_target_of) ORDER BY l.id
    LOOP
        IF v_target.id IS NULL THEN
            RAISE 'an output log is not in the database and schema of the subscription' USING ERRCODE = '42704';
        END IF;
        t := procession_log_tick(v_target.id);
        IF t.page_id IS NOT NULL OR t.routing <> p_routings[v_target.n] THEN
            RETURN;
        END IF;
        v_ids[v_target.n] := v_target.id;
    END LOOP;

    SELECT array_agg(c.stored ORDER BY n), array_agg(c.epoch ORDER BY n) INTO v_stored, v_newest
    FROM procession_log_commit(p_logs, p_subscriptions, p_partitions, p_epochs, p_nexts, p_progress)
        WITH ORDINALITY c (stored, epoch, n);

    FOR v_batch IN
        SELECT target, array_agg(place ORDER BY n) places, array_agg(at ORDER BY n) timestamps, array_agg(key ORDER BY n) keys,
            array_agg(headers ORDER BY n) headers, array_agg(payload ORDER BY n) payloads
        FROM unnest(p_commit_of, p_target_of, p_places, p_timestamps, p_keys, p_headers, p_payloads)
            WITH ORDINALITY r (commit_of, target, place, at, key, headers, payload, n)
        WHERE v_stored[commit_of] GROUP BY target
    LOOP
        IF procession_log_append(v_ids[v_batch.target], gen_random_uuid(), 1, p_routings[v_batch.target],
            v_batch.places, v_batch.timestamps, v_batch.keys, v_batch.headers, v_batch.payloads) IS NULL
        THEN
            RAISE 'a large transaction has sent to an output log meanwhile' USING ERRCODE = '40001';
        END IF;
    END LOOP;
    RETURN QUERY SELECT * FROM unnest(v_stored, v_newest);
END
$$;

REVOKE ALL ON FUNCTION procession_log_home, procession_log_commit_with FROM PUBLIC;

INSERT INTO procession_log_migrations VALUES (3);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
