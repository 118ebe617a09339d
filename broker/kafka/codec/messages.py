"""Decodes and encodes less frequent requests by the classes of kio, which are generated from Kafka's schemas.

One handler serves all versions of a request, and reads fields that some versions lack with ``field``. It returns one
mapping with every field of the newest version; fields that an older version lacks are left out here. requests.py and
responses.py have the types. Schemas are loaded at first use, in a thread.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from datetime import timedelta
from functools import cache
from itertools import islice
from typing import Any, Protocol, TypeVar
from uuid import UUID

from ottla.log.model import TopicId
from ottla.protocol.primitives import NO_TOPIC_ID, Malformed, TooLarge, topic_id_bytes, topic_id_of, with_errors

from ..versions import OF_WHOLE_GROUPS, ApiKey
from .schema_codec import (
    ELEMENTS_MAX,
    GROUP_ELEMENTS_MAX,
    BoundedCursor,
    EncodedResponse,
    FieldReader,
    FieldWriter,
    reader_of,
    writer_of,
)

KafkaMessage = Any
"""An instance of any of kio's classes, for code that serves all requests. Handlers use the types in requests.py."""
ResponseFields = Mapping[str, Any]
HandlerResponse = ResponseFields | Callable[[], ResponseFields]
"""The fields of a response, or a function that builds them. It runs in the listener's thread, so it reads no state."""

NOT_THROTTLED = timedelta(0)
T = TypeVar("T")
TURN = 8
"""Number of elements that are handled before other tasks can run."""


_loaded: set[tuple[ApiKey, int]] = set()


def is_loaded(key: ApiKey, version: int) -> bool:
    """Return whether the schemas of this request and its response are loaded."""
    return (key, version) in _loaded


def load(key: ApiKey, version: int) -> None:
    """Load the schemas of this request and its response.

    Blocks: several hundred milliseconds the first time, and a few milliseconds for each further schema.
    """
    _reader(key, version)
    _writer(key, version)
    _loaded.add((key, version))


def decode(key: ApiKey, version: int, body: memoryview, elements_max: int | None = None) -> KafkaMessage:
    """Decode a request's body. ``elements_max`` is the limit of its elements, or None for the default.

    Extra bytes after it are ignored, as in Kafka, since some clients send them. Raises Malformed.
    """
    if elements_max is None:
        elements_max = GROUP_ELEMENTS_MAX if key in OF_WHOLE_GROUPS else ELEMENTS_MAX
    try:
        return _reader(key, version)(BoundedCursor(body, elements_max=elements_max))
    except TooLarge:
        raise
    except Malformed as error:
        raise Malformed(f"the {key.name} request of version {version} is invalid: {error}") from error


def encode(key: ApiKey, version: int, response: ResponseFields) -> bytes:
    """Encode the response's body."""
    out = EncodedResponse()
    _writer(key, version)(out, response)
    return with_errors(bytes(out), out.errors)


def field(entity: KafkaMessage, name: str, default: Any = None) -> Any:
    """Return a field that only some versions of the request have."""
    return getattr(entity, name, default)


def milliseconds(duration: timedelta) -> int:
    """Return a duration in whole milliseconds, as in Kafka's protocol."""
    return round(duration.total_seconds() * 1000)


def duration(ms: int) -> timedelta:
    """Return milliseconds as a duration."""
    return timedelta(milliseconds=ms)


def uuid_of(topic_id: TopicId | None) -> UUID | None:
    """Return a topic id as kio represents it. None stands for the id of 16 zero bytes."""
    return None if topic_id is None else UUID(bytes=topic_id_bytes(topic_id))


def id_of(uuid: UUID | None) -> TopicId | None:
    """Return kio's UUID as a topic id, or None for 16 zero bytes."""
    return None if uuid is None or uuid.bytes == NO_TOPIC_ID else topic_id_of(uuid.bytes)


def repeated(names: Iterable[T]) -> set[T]:
    """Return what is named more than once. Kafka refuses requests that do this with INVALID_REQUEST."""
    return {name for name, times in Counter(names).items() if times > 1}


def pieces(elements: Iterable[T], size: int) -> Iterator[tuple[T, ...]]:
    """Split a long request into requests of at most ``size`` elements."""
    rest = iter(elements)
    while piece := tuple(islice(rest, size)):
        yield piece


async def in_turns(elements: Iterable[T]) -> AsyncIterator[T]:
    """Yield the elements, and let other tasks run now and then. For handlers that await nothing else."""
    for number, element in enumerate(elements, 1):
        yield element
        if number % TURN == 0:
            await asyncio.sleep(0)


@cache
def _reader(key: ApiKey, version: int) -> FieldReader:
    from kio.index import load_request_schema

    return reader_of(load_request_schema(key, version))


@cache
def _writer(key: ApiKey, version: int) -> FieldWriter:
    from kio.index import load_response_schema

    return writer_of(load_response_schema(key, version))


# --- large messages ---------------------------------------------------------------------------------------------------
# A thread decodes or encodes them, so that they do not block the event loop.

LARGE_REQUEST_BYTES = 8 << 10
LARGE_RESPONSE_ELEMENTS = 500
"""Larger requests or responses take more than a few milliseconds."""


class RunInExecutor(Protocol):
    """Runs a call in the listener's thread."""

    def __call__(self, call: Callable[[], T], /) -> Awaitable[T]:
        """Return an awaitable for the result of ``call``."""


def is_large(response: Mapping[str, Any]) -> bool:
    """Return whether the arrays of ``response`` have many elements in total. This is quick for small responses."""
    found, rest = 0, [response]
    while rest and found <= LARGE_RESPONSE_ELEMENTS:
        for value in rest.pop().values():
            if isinstance(value, Mapping):
                rest.append(value)
            elif isinstance(value, list | tuple):
                found += len(value)
                rest += (each for each in value[:LARGE_RESPONSE_ELEMENTS] if isinstance(each, Mapping))
    return found > LARGE_RESPONSE_ELEMENTS
