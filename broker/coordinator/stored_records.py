"""Reads what coordinators have stored in their partitions."""

from collections.abc import Callable
from typing import TypeVar

import structlog

from ottla.log.batch.records import batches_in
from ottla.log.model import Offset

from .record_wire import BadCoordinatorRecord

log = structlog.get_logger(__name__)

T = TypeVar("T")


def read_records(
    data: bytes, parse: Callable[[bytes, bytes | None], T | None], bad: str
) -> tuple[list[tuple[T, Offset, int]], Offset]:
    """Return the records of whole batches with their offsets and timestamps, and the offset of the next batch.

    ``parse`` returns None for records of later releases, which are passed over. A bad record is logged as the event
    ``bad`` and passed over, too: a coordinator that did not start because of it would stop everything that it has.
    """
    found: list[tuple[T, Offset, int]] = []
    end = Offset(0)
    for batch in batches_in(data):
        end = batch.next_offset
        for record in batch.records() if not batch.is_control else ():
            try:
                parsed = parse(record.key or b"", record.value)
            except BadCoordinatorRecord as error:
                log.error(bad, offset=record.offset, problem=str(error))
                continue
            if parsed is not None:
                found.append((parsed, Offset(record.offset), record.timestamp_ms))
    return found, end
