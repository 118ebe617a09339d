"""The example shops under real web servers, with PostgreSQL, load and faults."""
