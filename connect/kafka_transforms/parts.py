"""Reads and replaces the key or the value of a record."""

from collections.abc import Callable
from decimal import Decimal
from typing import Any

import msgspec

from ..model import Bad, Record

_JSON = msgspec.json.Decoder(float_hook=Decimal)  # with all digits

ChangeValue = Callable[[Any, Record], Any]
"""Returns the new key or value for the present one."""


class KeyOrValue:
    """The key or the value of records. JSON is decoded, and all other text stays text."""

    def __init__(self, name: str) -> None:
        self.name = name

    def read(self, record: Record) -> Any:
        """Return the decoded key or value."""
        found = getattr(record, self.name)
        if not isinstance(found, bytes | str):
            return found
        try:
            return _JSON.decode(found)
        except (msgspec.DecodeError, UnicodeDecodeError):
            return found.decode("utf-8", "replace") if isinstance(found, bytes) else found

    def fields(self, record: Record) -> dict[str, Any]:
        """Return the fields of the key or value. Raises Bad if it has none."""
        found = self.read(record)
        if not isinstance(found, dict):
            raise Bad(record, f"the {self.name} is no JSON object")
        return found

    def changed(self, change: ChangeValue) -> Callable[[Record], Record]:
        """Return a transform that changes the fields. A missing key or value stays."""

        def apply(record: Record) -> Record:
            if getattr(record, self.name) is not None:
                setattr(record, self.name, change(self.fields(record), record))
            return record

        return apply
