-- Apply this file in one transaction.

-- The additions go into the schema of the existing tables, and the functions keep this path.
SELECT set_config('procession.search_path', current_setting('search_path'), true),
    set_config('search_path', relnamespace::regnamespace || ', pg_temp', true)
FROM pg_class WHERE oid = 'procession_logs'::regclass;

INSERT INTO procession_log_migrations VALUES (5);

SELECT set_config('search_path', current_setting('procession.search_path'), true);
