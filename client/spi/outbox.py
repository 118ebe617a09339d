"""The layout of the outbox table and the check of delays, for the source that relays it."""

from ..outbox.table import RECORD_COLUMNS, TABLE, Row, decode_headers, quoted, topic_error

__all__ = ["RECORD_COLUMNS", "Row", "TABLE", "decode_headers", "quoted", "topic_error"]
