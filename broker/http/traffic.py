"""Meters the HTTP clients of topics, on the node that serves their requests.

The partitions' leaders cannot: they get a node's requests, in which the records of many callers share a batch.
"""

from collections.abc import Iterable, Sequence
from contextvars import ContextVar
from typing import Protocol

from aiohttp import web

from ..metrics.client_traffic import ClientName, TrafficMeters, client_name
from ..security.access import Caller

CONSOLE_HEADER = "Ottla-Console"
"""Marks the requests of the console. A person who looks at records there is not a reader of the topic."""
CONSOLE = "console"

_metered: ContextVar[tuple[TrafficMeters, Caller, web.Request] | None] = ContextVar("metered", default=None)


class KeyAndValue(Protocol):
    """A record that is written or read."""

    @property
    def key(self) -> bytes | None: ...

    @property
    def value(self) -> bytes | None: ...


def meter_request(meters: TrafficMeters, caller: Caller, request: web.Request) -> None:
    """Count for ``caller`` what the current task writes and reads from now on."""
    _metered.set((meters, caller, request))


def note_written(topic: str, records: Sequence[KeyAndValue], results: Sequence[object] = ()) -> None:
    """Count records that were sent for the current request, except those whose entry in ``results`` is an error."""
    if results:
        records = [each for each, result in zip(records, results, strict=True) if not isinstance(result, BaseException)]
    if records and (metered := _metered.get()) is not None:
        metered[0].forwarded(topic, _name(*metered[1:]), len(records), sum(map(_size, records)), is_write=True)


def note_read(topic: str, records: Iterable[KeyAndValue]) -> None:
    """Count records that the current request returns. Without any, its caller is a reader all the same."""
    note_read_bytes(topic, sum(map(_size, records)))


def note_read_bytes(topic: str, size: int) -> None:
    """Do as ``note_read``, for records whose keys and values have this size."""
    if (metered := _metered.get()) is not None and CONSOLE_HEADER not in metered[2].headers:
        metered[0].forwarded(topic, _name(*metered[1:]), 0, size, is_write=False)


def _size(record: KeyAndValue) -> int:
    return len(record.key or b"") + len(record.value or b"")


def _name(caller: Caller, request: web.Request) -> ClientName:
    if CONSOLE_HEADER in request.headers:
        return client_name(caller.principal, CONSOLE, "", caller.host, "http")
    return client_name(caller.principal, "", caller.program, caller.host, "http")
