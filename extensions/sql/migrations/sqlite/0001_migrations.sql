-- The applied versions of these files.
CREATE TABLE procession_migrations (version BIGINT PRIMARY KEY);

INSERT INTO procession_migrations VALUES (1);
