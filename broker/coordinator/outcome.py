"""The result of a coordinator's decision: records for the log, and answers to send once they are committed. No I/O."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

RecordT = TypeVar("RecordT")
ResponseT = TypeVar("ResponseT")

ResponseHandle = Any
"""A waiting request. Only the service that runs the state knows its type."""


@dataclass(slots=True)
class CoordinatorResult(Generic[RecordT, ResponseT]):
    """The result of a decision.

    First, ``records`` are appended and replayed. Then ``accept`` changes the state that is not in the log. Last,
    ``replies`` and those that ``accept`` returns are sent, once everything appended is committed.
    """

    records: list[RecordT] = field(default_factory=list)
    replies: list[tuple[ResponseHandle, ResponseT]] = field(default_factory=list)
    accept: Callable[[], list[tuple[ResponseHandle, ResponseT]]] | None = None
