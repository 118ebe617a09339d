"""The values of the option ``-o`` of `ottla sql`, which its help needs without DuckDB."""

from enum import StrEnum


class ResultFormat(StrEnum):
    """The output formats of a query."""

    table = "table"
    csv = "csv"
    json = "json"
    jsonl = "jsonl"
    parquet = "parquet"
