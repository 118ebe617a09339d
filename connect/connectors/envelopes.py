"""Unwraps Debezium's change events for sinks. An event whose types are unknown holds its topic."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import groupby

from ottla.client.capture.change_events import InvalidEvent, unwrap
from ottla.client.capture.connect_types import UNAVAILABLE, Undetermined
from ottla.client.capture.table_headers import header

from ..model import Bad, Batch, DestinationError, Record, blaming


@contextmanager
def needing_types(topic: str) -> Iterator[None]:
    """Turn Undetermined into DestinationError, since no single record is at fault."""
    try:
        yield
    except Undetermined as error:
        raise DestinationError(f"cannot read the records of {topic}: {error}") from None


def unwrapped(events: Iterable[Record]) -> list[Record]:
    """Unwrap events for a destination that has no types. Raises Bad and DestinationError."""
    result = []
    for (topic, *_), group in groupby(events, lambda it: (it.coordinates.topic, it.topic, it.partition)):
        run = list(group)
        try:
            with blaming(topic, DestinationError), needing_types(run[0].topic):
                rows = unwrap(Batch(run).columns[0])
        except InvalidEvent as error:
            raise Bad(run[error.index], str(error)) from None
        for event, key, value, headers in zip(run, rows.keys, rows.values, rows.headers, strict=True):
            result.append(replace(event, key=key, value=value, headers=headers))
    return result


def check_whole(row: Record) -> None:
    """Raise Bad if a row lacks an unchanged value, which a destination that replaces whole rows would lose."""
    if row.headers and row.value is not None and (lacking := header(row.headers, UNAVAILABLE)):
        raise Bad(row, f"the event lacks the unchanged columns {lacking.decode(errors='replace'):.200}")


def whole_rows(rows: Iterable[Record]) -> list[Record]:
    """Return the rows, after ``check_whole`` of each."""
    for row in (found := list(rows)):
        check_whole(row)
    return found
