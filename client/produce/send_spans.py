"""Begins the span of a send. The sending method then calls itself with the span's headers, which need no other."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from ..runtime.traces import is_configured
from .appender import HeadersLike, header_list

if TYPE_CHECKING:
    from ..runtime.spans import Sending


class Traced(tuple[Any, ...]):
    """Headers, or a column of them, whose send has its span already, or needs none."""

    __slots__ = ()


def send_span(topic: str, headers: HeadersLike) -> "Sending | None":
    """Begin the span of a send, unless the program does not trace. Send the record with its ``headers[0]``."""
    return _sending(topic, [headers]) if is_configured() and type(headers) is not Traced else None


def columns_span(topic: str, values: Any, headers: Iterable[HeadersLike] | None) -> "tuple[Sending, Any] | None":
    """Do as ``send_span`` for columns, and also return the values, since counting them may have exhausted them."""
    if not is_configured() or type(headers) is Traced or isinstance(values, str | bytes):
        return None
    values = list(values)
    return _sending(topic, [None] * len(values) if headers is None else headers), values


def _sending(topic: str, headers: Iterable[HeadersLike]) -> "Sending":
    from ..runtime.spans import Sending

    span = Sending(topic, [header_list(each) for each in headers])
    span.headers = Traced(map(Traced, span.headers))
    return span
