"""The producer's interceptors and codecs, which are applied before a record joins a batch."""

from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from operator import add, is_
from typing import Any, NamedTuple, TypeVar

from ottla.log.batch.batch_format import Header
from ottla.protocol.error_codes import ErrorCode

from ..cluster.tasks import failed, name_of
from ..errors import ConfigError, RequestFailed
from ..records import TEN_DIGITS, timestamp_error
from ..serializers import AnyCodec, Unframed
from .appender import HeadersLike as HeadersLike, RecordEncoder, content_size, encode_with, header_list, header_size


class OutgoingRecord(NamedTuple):
    """A record as passed to ``send``, before encoding."""

    topic: str
    key: Any
    value: Any
    headers: tuple[Header, ...]
    partition: int | None
    timestamp_ms: int | None


OnSend = Callable[[OutgoingRecord], OutgoingRecord]
"""An interceptor. The producer sends the record that it returns. ``send`` raises what it raises."""


class RecordEncoding(NamedTuple):
    """A producer's codecs and interceptors. A codec of None leaves the bytes as they are."""

    key: AnyCodec | None = None
    value: AnyCodec | None = None
    interceptors: tuple[OnSend, ...] = ()

    def encoder(self) -> RecordEncoder:
        intercept = (lambda *fields: self.intercepted(OutgoingRecord(*fields))) if self.interceptors else None
        return RecordEncoder(self.key, self.value, intercept)

    def intercepted(self, record: OutgoingRecord) -> OutgoingRecord:
        """Pass the record through all interceptors.

        Raises what an interceptor raises, and CallbackFailed if one does not return an OutgoingRecord.
        """
        for interceptor in self.interceptors:
            result: Any = interceptor(record)
            if not isinstance(result, OutgoingRecord):
                wrong = TypeError(f"{result!r:.100} is not an OutgoingRecord")
                raise failed(f"the interceptor {name_of(interceptor)}", wrong) from wrong
            record = result
        return record


# --- encoded columns --------------------------------------------------------------------------------------------------

T = TypeVar("T")


class OutgoingColumns(NamedTuple):
    """Records as passed to ``send_columns``, before encoding."""

    topic: str
    values: Iterable[Any]
    keys: Iterable[Any] | None
    headers: Iterable[HeadersLike] | None
    partition: int | None
    timestamps_ms: Iterable[int] | None


class EncodedColumns(NamedTuple):
    """Encoded records that are ready for batches, as columns of one length.

    If ``partition`` is None, the keys decide. ``keys`` and ``headers`` are None if no record has any. ``sizes`` counts
    key, value and headers of each record in bytes. ``largest`` is the largest size, and ``times`` has the smallest and
    the largest timestamp. Without ``is_framed``, some keys or values still wait for the id of their schema.
    """

    topic: str
    partition: int | None
    values: Sequence[bytes | None]
    keys: Sequence[bytes | None] | None
    headers: Sequence[tuple[Header, ...]] | None
    timestamps_ms: Sequence[int]
    sizes: Sequence[int]
    largest: int
    times: tuple[int, int]
    is_framed: bool = True

    def only(self, indices: Sequence[int]) -> "EncodedColumns":
        """Return the records at these indices."""

        def chosen(column: Sequence[T]) -> list[T]:
            return list(map(column.__getitem__, indices))

        return self._replace(
            values=chosen(self.values),
            keys=None if self.keys is None else chosen(self.keys),
            headers=None if self.headers is None else chosen(self.headers),
            timestamps_ms=chosen(self.timestamps_ms),
            sizes=chosen(self.sizes),
        )


def encode_columns(
    encoding: RecordEncoding | None, given: OutgoingColumns, now_ms: Callable[[], int]
) -> EncodedColumns:
    """Apply interceptors and codecs, and check all records.

    Raises UnencodableRecord, INVALID_TIMESTAMP, TypeError, ValueError, and what an interceptor raises.
    """
    topic, values, keys, headers, partition, timestamps_ms = given
    if not isinstance(topic, str):
        raise TypeError(f"topic is {type(topic).__name__}, not str.")
    if partition is not None and type(partition) is not int:
        raise TypeError(f"partition is {type(partition).__name__}, not int.")
    for what, column in (("values", values), ("keys", keys)):
        if isinstance(column, str | bytes):  # its characters would become records
            raise TypeError(f"{what} is {type(column).__name__}, not a list.")
    values = list(values)
    keys = None if keys is None else _same_length("keys", keys, values)
    fields = None if headers is None else _headers(_same_length("headers", headers, values))
    times = [now_ms()] * len(values) if timestamps_ms is None else _same_length("timestamps_ms", timestamps_ms, values)
    if encoding is not None:
        if encoding.interceptors:
            values, keys, fields, times = _intercepted(encoding, given, values, keys, fields, times)
        values = _encoded(encoding.value, values, "value", topic)
        keys = None if keys is None else _encoded(encoding.key, keys, "key", topic)
    sizes = _record_sizes(values, keys, fields)
    largest = max(sizes, default=0)
    is_framed = Unframed not in set(map(type, values)) | set(map(type, keys or ()))
    bounds = _checked_bounds(times)
    return EncodedColumns(topic, partition, values, keys, fields, times, sizes, largest, bounds, is_framed)


def _record_sizes(values: list[Any], keys: list[Any] | None, fields: list[Any] | None) -> list[int]:
    sizes = _sizes(values, "value")
    if keys is not None:
        sizes = list(map(add, sizes, _sizes(keys, "key")))
    if fields is not None and _is_shared(fields):
        shared = sum(header_size(*pair) for pair in fields[0])
        sizes = [size + shared for size in sizes]
    elif fields is not None:
        sizes = [size + sum(header_size(*pair) for pair in pairs) for size, pairs in zip(sizes, fields, strict=True)]
    return sizes


def _same_length[T](what: str, column: Iterable[T], values: list[Any]) -> list[T]:
    found = list(column)
    if len(found) != len(values):
        raise ValueError(f"{what} has {len(found)} items, but values has {len(values)}.")
    return found


def _headers(headers: list[HeadersLike]) -> list[tuple[Header, ...]] | None:
    if not any(headers):
        return None
    return [header_list(headers[0])] * len(headers) if _is_shared(headers) else [header_list(some) for some in headers]


def _is_shared(headers: Sequence[HeadersLike]) -> bool:
    """Return whether all records share one headers object, which then needs to be checked only once."""
    return all(map(is_, headers, repeat(headers[0])))


def _intercepted(
    encoding: RecordEncoding,
    given: OutgoingColumns,
    values: list[Any],
    keys: list[Any] | None,
    headers: list[tuple[Header, ...]] | None,
    times: list[int],
) -> tuple[list[Any], list[Any], list[tuple[Header, ...]] | None, list[int]]:
    """Return the values, keys, headers and timestamps after the interceptors, which must not reroute records."""
    count = len(values)
    columns = zip(keys or [None] * count, values, headers or [()] * count, times, strict=True)
    result = [
        encoding.intercepted(
            OutgoingRecord(
                given.topic, key, value, some, given.partition, None if given.timestamps_ms is None else time
            )
        )
        for key, value, some, time in columns
    ]
    if any((record.topic, record.partition) != (given.topic, given.partition) for record in result):
        raise ConfigError("an interceptor changed the topic or partition of one of several records.")
    result_ms = [record.timestamp_ms for record in result]
    return (
        [record.value for record in result],
        [record.key for record in result],
        _headers([record.headers for record in result]),
        [time if chosen is None else chosen for chosen, time in zip(result_ms, times, strict=True)],
    )


def _encoded(codec: Any, column: list[Any], what: str, topic: str) -> list[Any]:
    return column if codec is None else [encode_with(codec, content, what, topic) for content in column]


def _sizes(column: list[Any], what: str) -> list[int]:
    if set(map(type, column)) == {bytes}:
        return list(map(len, column))
    return [content_size(content, what) for content in column]


def _checked_bounds(times: list[int]) -> tuple[int, int]:
    if set(map(type, times)) == {int}:
        bounds = min(times), max(times)
        if bounds[0] >= TEN_DIGITS.stop and bounds[1] < 1 << 63:
            return bounds
    for time in times:
        if reason := timestamp_error(time):
            raise RequestFailed(ErrorCode.INVALID_TIMESTAMP, f"a timestamp is {time!r:.100}, {reason}.")
    return min(times, default=0), max(times, default=0)
