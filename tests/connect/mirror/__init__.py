"""A differential test: random tables of PostgreSQL go through topics into PostgreSQL and SQLite, and are compared."""
