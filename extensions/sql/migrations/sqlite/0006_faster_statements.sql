-- Only the functions of PostgreSQL change.
INSERT INTO procession_migrations VALUES (6);
