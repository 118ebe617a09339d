"""Checks the names of the fields that a transform masks or drops, since a misspelled one publishes its field.

Records may lack any field, so an absent name proves nothing. It is refused only if the record has a field that must be
meant instead, or if a source knows all its fields. A name that ends in ``?`` is never refused.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from ottla.common.exclusions import is_misspelling

from ..tasks.transforms import MisspelledField


class FieldNames:
    """The names in a setting of the transform ``setting``. The ``required`` ones are checked."""

    def __init__(self, setting: str, given: Sequence[str]) -> None:
        self._setting = setting
        self.required = [name for name in given if not name.endswith("?")]
        self.all = {*given, *(name.removesuffix("?") for name in given)}  # a field's own name may end in "?"

    def check(self, rows: Sequence[Mapping[str, Any]]) -> None:
        """Raise MisspelledField if a row lacks a required name, but has a field that must be meant."""
        for name in self.required:
            if not (lacking := [row for row in rows if name not in row]):
                continue
            for field in set[object]().union(*lacking) - self.all:
                if isinstance(field, str) and is_misspelling(name, field):
                    raise MisspelledField(
                        f"{self._setting} names {name}, but a record has {field} instead.",
                        hint=f"Name {field}. If these are different fields, write {name}? instead of {name}.",
                    )
            if "." in name and any(_has_path(row, name) for row in lacking):
                raise MisspelledField(
                    f"{self._setting} names {name}, but cannot reach nested fields.",
                    hint=f"Put a Flatten before it, or name the whole field {name.partition('.')[0]}.",
                )


def _has_path(found: Any, path: str) -> bool:
    for name in path.split("."):
        if not isinstance(found, Mapping) or name not in found:
            return False
        found = found[name]
    return True
