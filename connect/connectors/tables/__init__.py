"""The part of the sinks for PostgreSQL and SQLite that does not depend on the database."""
