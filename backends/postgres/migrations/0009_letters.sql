-- Keeps unfinished dead letters from retention. Apply this file in one transaction.

-- The additions go into the schema of the existing tables, and the functions keep this path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_logs'::regclass;

-- Whether it is a dead-letter or park log. One starts with a claim, until a consumer lets retention remove that. The row
-- of its subscription stays if that is removed. A letter proves nothing, because it may have been forwarded.
CREATE FUNCTION procession_log_has_letters(p_log INT) RETURNS BOOLEAN LANGUAGE plpgsql STABLE AS $$
DECLARE
    s procession_log_segments;
    v_headers BYTEA;
BEGIN
    IF EXISTS (SELECT FROM procession_log_progress
        WHERE log = (SELECT uuid FROM procession_logs WHERE id = p_log) AND subscription = convert_to('procession-letters', 'UTF8'))
    THEN
        RETURN true;
    END IF;
    SELECT * INTO s FROM procession_log_segments WHERE log = p_log ORDER BY segment LIMIT 1;
    FOR n IN 1 .. cardinality((procession_log_state(p_log)).ends) LOOP
        SELECT headers INTO v_headers FROM procession_log_records_from(s, n - 1, coalesce(s.starts[n], 0), 1);
        IF FOUND THEN
            RETURN coalesce(v_headers LIKE convert_to('__procession-letter____claimed log=%', 'UTF8'), false);
        END IF;
    END LOOP;
    RETURN false;
END
$$;

-- The subscriptions that have not finished a range. One has finished nothing in a partition that it has not claimed yet.
-- A dead-letter log always has the subscription 'procession-letters', which consumers move past the finished ones.
CREATE OR REPLACE FUNCTION procession_log_unfinished(p_log INT, p_starts BIGINT[], p_ends BIGINT[]) RETURNS SETOF BYTEA
LANGUAGE sql STABLE AS $$
    SELECT DISTINCT s.subscription FROM (
        SELECT log, subscription FROM procession_log_progress
        WHERE log = (SELECT uuid FROM procession_logs WHERE id = p_log) AND progress IS NOT NULL
        UNION
        SELECT uuid, convert_to('procession-letters', 'UTF8') FROM procession_logs
        WHERE id = p_log AND procession_log_has_letters(p_log)) s
    CROSS JOIN unnest(p_starts, p_ends) WITH ORDINALITY u (low, high, n)
    LEFT JOIN procession_log_progress p
        ON (p.log, p.subscription, p.partition) = (s.log, s.subscription, n - 1) AND p.progress IS NOT NULL
    WHERE greatest(p.next, low, 0) < high
$$;

SELECT procession_log_adopt('procession_log_has_letters');

INSERT INTO procession_log_migrations VALUES (9);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
