"""The decoder interface that all formats with a schema share."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ..capture.connect_types import ConnectSchema
from .field_types import FieldType

NOTES = object()
"""A key of a decoded row. Its value has entries for ``_rest`` that are no fields, such as UNCHANGED."""
UNCHANGED = "_unchanged"
"""The note that names the columns which a database has left out of an update."""


@dataclass(frozen=True, slots=True, eq=False)
class ValueFormat:
    """Decodes the records of one schema. Its functions get the bytes after the schema's id, and may raise anything."""

    declared: FieldType
    decode: Callable[[bytes], Any]
    connect: ConnectSchema | None = None
    """The schema in Kafka Connect's terms, if one of its converters has written it."""
    as_connect: Callable[[bytes], tuple[bytes, bytes]] | None = None
    """Returns the payload and the schema that Kafka Connect's JsonConverter would have written."""
    unset: Callable[[bytes], list[str]] | None = None
    """Returns the fields that a Protobuf message has not set."""
    is_verbatim: bool = False
    """Whether the bytes are the JSON of the values already."""
    has_lists: bool = field(init=False)
    """Whether a field is a list. Only there, a placeholder of Debezium may lack its usual text."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "has_lists", any(kind.kind == "list" for _, kind in self.declared.fields))
