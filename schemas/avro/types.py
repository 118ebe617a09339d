"""The parts of an Avro schema."""

from dataclasses import dataclass, field
from typing import Any

PRIMITIVES = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
NAMED = ("record", "error", "enum", "fixed")


@dataclass(slots=True, eq=False)
class AvroField:
    """A field of a record. ``has_default`` tells a default of null from none."""

    name: str
    type: "Type"
    doc: str | None = None
    has_default: bool = False
    default: Any = None
    order: str = "ascending"
    aliases: tuple[str, ...] = ()
    more: dict[str, Any] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Type:
    """A type. ``more`` has the attributes that Avro does not define, such as ``logicalType``."""

    kind: str
    name: str = ""
    namespace: str = ""
    doc: str | None = None
    aliases: tuple[str, ...] = ()
    """Whole names."""
    fields: list[AvroField] = field(default_factory=list)
    symbols: tuple[str, ...] = ()
    default: str | None = None
    """Of an enum."""
    size: int = 0
    inner: list["Type"] = field(default_factory=list)
    """The items of an array, the values of a map, or the branches of a union."""
    more: dict[str, Any] = field(default_factory=dict)

    @property
    def full_name(self) -> str:
        """The name with its namespace, or the kind of a type without a name."""
        return f"{self.namespace}.{self.name}" if self.namespace else self.name or self.kind
