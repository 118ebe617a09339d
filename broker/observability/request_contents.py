"""Finds the errors in a response of the SDK's protocol, and the topics and groups that a request names. No I/O.

Both follow the declared fields of the messages, so a new message needs no code here.
"""

import re
from base64 import urlsafe_b64encode
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any, NamedTuple, get_args
from uuid import UUID

import msgspec

from ottla.log.model import TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchResponse
from ottla.protocol.produce import ProduceResponse
from ottla.protocol.schemas import SchemasResponse

_NAMES: Mapping[int, str] = {
    **{error.value: error.name for error in ErrorCode},
    34: "ILLEGAL_SASL_STATE",  # only the Kafka listener sends these
    58: "SASL_AUTHENTICATION_FAILED",
    70: "FETCH_SESSION_ID_NOT_FOUND",
    72: "LISTENER_NOT_FOUND",
    114: "MISMATCHED_ENDPOINT_TYPE",
    115: "UNSUPPORTED_ENDPOINT_TYPE",
}
_BY_STABLE_CODE = {error.stable_code: error.name for error in ErrorCode}
ELEMENTS_MAX = 1_000
"""Limit of the elements of a request that are searched for names."""


def error_name(error: int | str) -> str:
    """Return the label of an error number, or of a code such as ``OTTLA-NOT-READY``: Kafka's name, if it has one."""
    if isinstance(error, int):
        return _NAMES.get(error) or f"ERROR_{error}"
    return _BY_STABLE_CODE.get(error) or error.removeprefix("OTTLA-").replace("-", "_")


def status_error(status: int) -> str:
    """Return the label of an HTTP error that has no code, such as those of the schema registry."""
    return f"HTTP_{status}"


def errors_in(response: Any) -> list[int | str]:
    """Return each error in a response: that of the whole request, and those of its partitions or other elements."""
    found: list[int | str] = []
    kind = type(response)
    if kind is FetchResponse or kind is ProduceResponse:  # the fast path
        for result in response.partitions:
            if result.error:
                found.append(result.error)
    elif kind is SchemasResponse:
        found += [status_error(response.status)] if response.status >= 400 else []
    else:
        _collect(response, found)
    return found


def _collect(value: object, found: list[int | str]) -> None:
    if isinstance(value, ErrorCode):
        if value:
            found.append(value)
    elif isinstance(value, msgspec.Struct):
        for name in _error_fields(type(value)):
            _collect(getattr(value, name), found)
    elif isinstance(value, tuple | list | dict):
        for element in value.values() if isinstance(value, dict) else value:
            if type(element) is not msgspec.Raw:  # an encoded topic, which has no error
                _collect(element, found)


@cache
def _error_fields(message: type[msgspec.Struct]) -> tuple[str, ...]:
    """Return the fields that can hold an error, at any depth."""
    return tuple(field.name for field in msgspec.structs.fields(message) if _can_hold_error(field.type))


def _can_hold_error(annotation: Any) -> bool:
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        return bool(_error_fields(annotation))
    return annotation is ErrorCode or any(map(_can_hold_error, get_args(annotation)))


class RequestResources(NamedTuple):
    """The topics and groups of a request, in its order."""

    topics: list[str]
    groups: list[str]


def named_in(request: object, topic_name: Callable[[TopicId], str | None]) -> RequestResources:
    """Return what a decoded request of any protocol names. A string stands for a request with only this topic id."""
    topics: dict[str, None] = {}
    groups: dict[str, None] = {}
    for owner, field, value in _values({"topic_id": request} if isinstance(request, str) else request):
        if field in ("topic_id", "topic_ids"):
            topic_id = TopicId(
                urlsafe_b64encode(value.bytes).decode().rstrip("=") if isinstance(value, UUID) else value
            )
            topics[topic_name(topic_id) or topic_id] = None
        elif isinstance(value, UUID) or not value:
            continue
        elif field in _TOPIC_FIELDS or (field == "name" and _OF_TOPICS.search(owner)):
            topics[value] = None
        elif field in _GROUP_FIELDS:
            groups[value] = None
    return RequestResources([name for name in topics if name], list(groups))


_TOPIC_FIELDS = frozenset(
    {
        "topic",
        "topics",
        "topic_name",
        "topic_names",
        "subscribed_topic_names",
        "source_topics",
        "repartition_sink_topics",
    }
)
_OF_TOPICS = re.compile("Topic(?!Config)|Partitions")
"""Matches the classes whose field ``name`` is that of a topic."""
_GROUP_FIELDS = frozenset({"group", "groups", "group_id", "group_ids", "groups_names"})


def _values(request: object) -> Iterator[tuple[str, str, Any]]:
    """Yield each string and UUID in a request, breadth first, with the names of its class and field."""
    left: deque[tuple[str, str, Any]] = deque([("", "", request)])
    room = ELEMENTS_MAX
    while left:
        owner, field, value = left.popleft()
        inner: list[tuple[str, str, Any]] = []
        if isinstance(value, str | UUID):
            yield owner, field, value
        elif names := getattr(value, "__struct_fields__", None) or getattr(value, "__dataclass_fields__", None):
            inner = [(type(value).__name__, name, getattr(value, name)) for name in names]
        elif isinstance(value, tuple | list):
            inner = [(owner, field, element) for element in value[:room]]
            room -= len(inner)
        elif value is request and isinstance(value, dict):  # other mappings hold configs, whose keys are no fields
            inner = [("", name, element) for name, element in value.items()]
        left += inner
