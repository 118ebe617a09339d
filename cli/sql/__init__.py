"""`ottla sql`: queries of topics on DuckDB. Only ``commands`` and ``formats`` load without DuckDB and pyarrow."""
