INSERT INTO procession_migrations VALUES (4);
