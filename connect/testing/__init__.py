"""A test kit that interrupts a connector at every await, and checks the records that it delivers.

await check_source(lambda: Lines(files="*.log", topic="lines"))
await check_sink(People, [Record("people", b'{"id": 1}', b"1")], read_table)
"""

from .sinks import check_sink
from .sources import (
    MemoryOffsetStore,
    MemorySourceOutputs,
    Seen,
    check_source,
    read_source,
)

__all__ = [
    "MemoryOffsetStore",
    "MemorySourceOutputs",
    "Seen",
    "check_sink",
    "check_source",
    "read_source",
]
