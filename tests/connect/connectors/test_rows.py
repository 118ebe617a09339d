"""What `ottla connect try` prints for the database sinks."""

from ottla.connect.connectors.rows import described
from ottla.connect.model import Record


def test_bytes_that_are_not_utf_8_are_escaped() -> None:
    records = [Record("t", b"caf\xe9", b"\xff"), Record("t", None, b"k")]
    assert list(described(records, "rows")) == ["upsert \\xff: caf\\xe9", "delete k from rows"]
