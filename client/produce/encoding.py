"""The producer's interceptors and codecs, which are applied before a record joins a batch."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from ottla.log.batch.batch_format import Header

from ..cluster.callbacks import failed, name_of
from ..serializers import AnyCodec

HeadersLike = Mapping[str, bytes | None] | Sequence[Header] | None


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

    def intercepted(self, record: OutgoingRecord) -> OutgoingRecord:
        """Pass the record through all interceptors.

        Raises what an interceptor raises, and CallbackFailed if one does not return an OutgoingRecord.
        """
        for interceptor in self.interceptors:
            made: Any = interceptor(record)
            if not isinstance(made, OutgoingRecord):
                wrong = TypeError(f"{made!r:.100} is not an OutgoingRecord")
                raise failed(f"the interceptor {name_of(interceptor)}", wrong) from wrong
            record = made
        return record


def header_list(headers: HeadersLike) -> tuple[Header, ...]:
    """Convert headers from a mapping or a sequence to a tuple in the same order."""
    if not headers:
        return ()
    return tuple(headers.items() if isinstance(headers, Mapping) else headers)


def content_size(content: bytes | None, what: str) -> int:
    """Return the length of a key or value in bytes.

    Raises TypeError for other types, which would otherwise fail a batch with other records.
    """
    if content is None:
        return 0
    if isinstance(content, bytes):
        return len(content)
    # A program without type checks may give anything.
    hint = f" Encode it: {what.rpartition(' ')[2]}.encode()" if isinstance(content, str) else ""  # type: ignore[unreachable]
    raise TypeError(f"{what} is {type(content).__name__}, not bytes.{hint}")


def header_size(name: str, content: bytes | None) -> int:
    """Return the size of a header in a batch, including its length fields. Raises TypeError."""
    if not isinstance(name, str):
        raise TypeError(f"a header's name is {type(name).__name__}, not str.")
    return len(name.encode()) + 16 + content_size(content, "header value")
