"""The data types and errors that the Avro, JSON Schema and Protobuf modules share."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple


class InvalidSchema(ValueError):
    """A text is not a valid schema. The message has the location and the cause."""


class CheckTimedOut(InvalidSchema):
    """A job has exceeded its time limit. The schema may be valid, and the machine overloaded."""


DEADLINE: ContextVar[Callable[[], None] | None] = ContextVar("deadline", default=None)
"""A callback that raises InvalidSchema once the current job has exceeded its time limit."""


def check_deadline() -> None:
    """Raise InvalidSchema if the current schema check has timed out. Call it in loops of more than linear cost."""
    if (check := DEADLINE.get()) is not None:
        check()


class ReferencedSchema(NamedTuple):
    """A schema that another one uses under ``name``."""

    name: str
    schema: str


class SchemaText(NamedTuple):
    """A schema's text. ``others`` has the schemas that it refers to, dependencies first."""

    schema: str
    others: tuple[ReferencedSchema, ...] = ()


class StoredSchema(NamedTuple):
    """The text that a registry stores. Schemas with the same ``identity`` are one schema with one id."""

    schema: str
    identity: str


class Direction(NamedTuple):
    """The direction of a compatibility check. ``reads_old`` means backward: the new schema reads old data.

    ``lenient`` lets a JSON Schema add properties to an open content model, and remove them from a closed one.
    ``overlaps`` asks a JSON Schema only for new alternatives of ``oneOf`` that overlap old ones. These are no
    incompatibility, because Confluent's registry accepts any further alternative.
    """

    reads_old: bool = True
    lenient: bool = False
    overlaps: bool = False

    def changed(self, reader: str, writer: str) -> str:
        """Return "was OLD and is NEW now", given the reader's and the writer's value."""
        old, new = (writer, reader) if self.reads_old else (reader, writer)
        return f"was {old} and is {new} now"


READS_OLD = Direction()
"""The new schema reads what the old one wrote."""


class Break(NamedTuple):
    """An incompatibility: a change in a new version that would break programs.

    ``location`` is a field such as ``Order.price``, and ``what`` completes a sentence with that field as its subject.
    ``hint`` is the remedy.
    """

    location: str
    what: str
    hint: str

    def __str__(self) -> str:
        return f"{self.location} {self.what}. {self.hint}".rstrip()
