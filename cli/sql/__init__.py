"""`ottla sql`: queries of topics on DuckDB. Only ``commands`` and ``formats`` load without it and pyarrow."""
