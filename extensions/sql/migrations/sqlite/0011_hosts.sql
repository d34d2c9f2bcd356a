-- Only PostgreSQL has changes in this version.

INSERT INTO procession_additions VALUES (11) ON CONFLICT DO NOTHING;
