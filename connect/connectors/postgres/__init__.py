"""PostgreSQL as a source of changes, and as a sink. Needs the extra ``postgres``."""

from .sink import PostgresSink
from .source import PostgresSource

__all__ = ["PostgresSink", "PostgresSource"]
