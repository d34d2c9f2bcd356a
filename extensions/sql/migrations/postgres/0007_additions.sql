-- This migration only adds, so the previous release keeps working. It can be applied again.

-- The additions go into the schema of the existing tables, which need not be the first of the search path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace::text, true)
FROM pg_class WHERE oid = 'procession_migrations'::regclass;

-- The applied versions of the files that only add. A release refuses an unknown version in procession_migrations, and
-- ignores one here.
CREATE TABLE IF NOT EXISTS procession_additions (version BIGINT PRIMARY KEY);

-- The previous release used these tables from any schema that preceded them on a search path. If they hold data, the
-- schemas that exist now keep doing so.
CREATE TABLE IF NOT EXISTS procession_shared_schemas (name TEXT PRIMARY KEY);
INSERT INTO procession_shared_schemas
SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_' AND NOT EXISTS (SELECT FROM procession_additions) AND (
    EXISTS (SELECT FROM procession_outbox) OR EXISTS (SELECT FROM procession_outbox_keys)
    OR EXISTS (SELECT FROM procession_outbox_leases) OR EXISTS (SELECT FROM procession_inbox)
    OR EXISTS (SELECT FROM procession_inbox_partitions) OR EXISTS (SELECT FROM procession_versions));

-- No counter that was pruned from procession_outbox_keys was above this number. New counters continue from it.
CREATE TABLE IF NOT EXISTS procession_outbox_floors (outbox TEXT PRIMARY KEY, sequence BIGINT NOT NULL);

-- The events that had the versions of a key, for those that an outbox has numbered.
CREATE TABLE IF NOT EXISTS procession_version_events (
    id BYTEA NOT NULL,
    -- The version, divided by 64.
    chunk BIGINT NOT NULL,
    -- " REMAINDER:HASH" for each event. ":PREVIOUS" follows if its version did not follow the key's previous one.
    events TEXT NOT NULL,
    PRIMARY KEY (id, chunk)
);

-- The last error of a buffered record.
CREATE TABLE IF NOT EXISTS procession_version_failures (id BYTEA PRIMARY KEY, version BIGINT NOT NULL, error TEXT NOT NULL);

-- Without its hold, the records in a key's own queue would never be published, and later ones would overtake them.
CREATE OR REPLACE FUNCTION procession_outbox_keep_hold() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    has_records BOOLEAN;
BEGIN
    EXECUTE format('SELECT EXISTS (SELECT FROM %I.procession_outbox WHERE outbox = $1 AND queue = $2)', TG_TABLE_SCHEMA)
    INTO has_records USING OLD.outbox, OLD.key_hash;
    IF has_records THEN
        RAISE 'cannot delete a hold while records wait behind it; set its action to ''retry'' or ''discard''';
    END IF;
    RETURN OLD;
END
$$;
DROP TRIGGER IF EXISTS procession_outbox_keep_hold ON procession_outbox_holds;
CREATE TRIGGER procession_outbox_keep_hold BEFORE DELETE ON procession_outbox_holds
FOR EACH ROW EXECUTE FUNCTION procession_outbox_keep_hold();

-- Parameter: outbox. Returns the number of table blocks that a page reads before its first row.
CREATE OR REPLACE FUNCTION procession_outbox_skipped_blocks(TEXT) RETURNS BIGINT
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    at_start BIGINT := pg_stat_get_xact_blocks_fetched('procession_outbox'::regclass);
BEGIN
    PERFORM timestamp_ms FROM procession_outbox WHERE outbox = $1 AND queue = '' ORDER BY id LIMIT 1;
    RETURN pg_stat_get_xact_blocks_fetched('procession_outbox'::regclass) - at_start;
END
$$;

-- Parameters: outbox, id. Returns whether the main queue has a higher id, or a key is released.
CREATE OR REPLACE FUNCTION procession_outbox_has_work_after(TEXT, BIGINT) RETURNS BOOLEAN
LANGUAGE sql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    SELECT EXISTS (SELECT FROM procession_outbox WHERE outbox = $1 AND queue = '' AND id > $2)
        OR EXISTS (SELECT FROM procession_outbox_holds WHERE outbox = $1 AND action IS NOT NULL)
$$;

INSERT INTO procession_additions VALUES (7) ON CONFLICT DO NOTHING;

SELECT set_config('search_path', current_setting('procession.search_path'), true);
