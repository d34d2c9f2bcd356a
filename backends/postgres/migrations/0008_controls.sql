-- Stores the pauses and limits of subscriptions. Apply this file in one transaction.

-- The additions go into the schema of the existing tables, and the functions keep this path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_logs'::regclass;

CREATE TABLE procession_log_controls (
    log INT NOT NULL,
    subscription BYTEA NOT NULL,
    -- New with each change, so that a reader need not fetch the same controls again.
    revision UUID NOT NULL,
    controls JSONB NOT NULL,
    PRIMARY KEY (log, subscription)
);

-- Returns no row if the subscription has no controls, and NULL arrays if their revision is `p_seen`.
CREATE FUNCTION procession_log_read_controls(p_log INT, p_subscription BYTEA, p_seen TEXT)
RETURNS TABLE (revision TEXT, names TEXT[], "values" TEXT[])
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off AS $$
BEGIN
    RETURN QUERY
    SELECT c.revision::TEXT, e.* FROM procession_log_controls c, LATERAL (
        SELECT array_agg(key), array_agg(value) FROM jsonb_each_text(c.controls) WHERE c.revision::TEXT <> p_seen) e
    WHERE log = p_log AND subscription = p_subscription;
END
$$;

-- Sets a control, or removes it if `p_value` is NULL.
CREATE FUNCTION procession_log_put_control(p_log INT, p_subscription BYTEA, p_name TEXT, p_value TEXT) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    t procession_log_ticks := procession_log_lock(p_log);
    v_controls JSONB;
BEGIN
    DELETE FROM procession_log_controls WHERE log = p_log AND subscription = p_subscription RETURNING controls INTO v_controls;
    v_controls := jsonb_strip_nulls(coalesce(v_controls, '{}') || jsonb_build_object(p_name, p_value));
    IF v_controls <> '{}' THEN
        INSERT INTO procession_log_controls VALUES (p_log, p_subscription, gen_random_uuid(), v_controls);
    END IF;
    -- Readers notice the new tick, as they would notice records.
    PERFORM procession_log_save(t);
    -- Those of logs that were dropped.
    DELETE FROM procession_log_controls WHERE log NOT IN (SELECT id FROM procession_logs);
END
$$;

SELECT procession_log_adopt('procession_log_controls', 'procession_log_read_controls', 'procession_log_put_control');

INSERT INTO procession_log_migrations VALUES (8);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
