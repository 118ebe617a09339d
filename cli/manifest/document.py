"""Reads and writes a manifest's TOML, and gives each problem its line."""

import json
import re
import tomllib
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import msgspec

from ottla.client.errors import OttlaError
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.text_files import NotText, one_line_end, read_text
from ottla.protocol.config_rules import suggestion

T = TypeVar("T")
Keys = tuple[str | int, ...]
"""The path of a value in the document. A number is a position in an array."""
Tables = list[tuple[Keys, dict[str, Any]]]
"""Tables to write. A value of None is left out."""
SECTIONS = ("topics", "queues", "schemas", "users", "teams", "acls", "quotas")
_TYPES: dict[Any, str] = {
    str: "a text in quotes",
    int: "a whole number",
    bool: "true or false",
    dict: "a table",
    list[str]: 'a list such as ["a", "b"]',
    dict[str, str]: "a table of texts",
}


class Manifest:
    """A parsed file, and the problems that were found in it so far."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.problems: list[OttlaError] = []
        try:
            self._text = one_line_end(read_text(path.read_bytes()))
            self.root = Table(self, (), tomllib.loads(self._text))
        except OSError as error:
            raise NotFound(f"{path} cannot be read: {error.strerror}") from error
        except (NotText, tomllib.TOMLDecodeError) as error:
            hint = 'The file is TOML, with plain spaces and quotes, as in: retention.ms = "7d"'
            raise UsageProblem(f"{path}: {error}", hint=hint) from error
        self.root.allow_only(SECTIONS)

    def location(self, keys: Keys) -> str:
        """Return the file, the line and the name of a value. A value without a line gets that of its table."""
        names = (_dotted(keys[:length]) for length in range(len(keys), 0, -1))
        line = next((f":{self._lines[name]}" for name in names if name in self._lines), "")
        return f"{self.path}{line}: {_header(keys)}".removesuffix(": ")

    @cached_property
    def _lines(self) -> dict[str, int]:
        lines: dict[str, int] = {}
        arrays: Counter[Keys] = Counter()
        table: Keys = ()
        for number, text, value in _statements(self._text):
            keys = () if text.startswith("[") else table
            while isinstance(value, dict) and len(value) == 1:
                [(key, value)] = value.items()
                keys += (key,)
                lines.setdefault(_dotted(keys), number)
            if text.startswith("[["):
                arrays[keys] += 1
                keys += (arrays[keys] - 1,)
                lines[_dotted(keys)] = number
            table = keys if text.startswith("[") else table
        return lines


def _statements(text: str) -> Iterator[tuple[int, str, Any]]:
    """Yield the first line, the text and the value of each statement of valid TOML. tomllib keeps no positions."""
    lines, first = text.split("\n"), 0
    for last, line in enumerate(lines):
        if last == first or line.strip()[-1:] not in (",", "{"):
            statement = "\n".join(lines[first : last + 1]).lstrip()
            try:
                yield first + 1, statement, tomllib.loads(statement)
            except tomllib.TOMLDecodeError:
                continue
            first = last + 1


def _dotted(keys: Keys) -> str:
    return ".".join(map(str, keys))


class Table(NamedTuple):
    """A table of a manifest. Its methods collect problems instead of raising them, so that one run names them all."""

    manifest: Manifest
    keys: Keys
    values: dict[str, Any]

    @property
    def name(self) -> str:
        """The last key of the table's header."""
        return str(self.keys[-1])

    def refuse(self, error: OttlaError | str, *keys: str | int) -> None:
        """Add a problem of this table, or of one of its keys."""
        error = UsageProblem(error) if isinstance(error, str) else error
        error.args = (f"{self.manifest.location((*self.keys, *keys))}: {error.args[0]}",)
        self.manifest.problems.append(error)

    @contextmanager
    def checking(self, *keys: str) -> Iterator[None]:
        """Turn an error of the block into a problem. One that a retry may solve is not the file's, and is raised."""
        try:
            yield
        except OttlaError as error:
            if error.retriable:
                raise
            self.refuse(error, *keys)
        except ValueError as error:
            self.refuse(str(error), *keys)

    def allow_only(self, known: Sequence[str]) -> None:
        """Refuse all other keys."""
        for key in self.values:
            if key not in known:
                self.refuse_key(key, known)

    def refuse_key(self, key: str, known: Sequence[str]) -> None:
        """Refuse an unknown key, and suggest a known one or the quotes that the table's name lacks."""
        first, _, rest = key.partition(".")
        hint = suggestion(key, known)
        if first in ("config", "configs") and rest in known:
            hint = f"write {rest} directly into [{_header(self.keys)}]"
        elif len(self.keys) == 2 and isinstance(self.values.get(first), dict) and (rest in known or "?" not in hint):
            hint = f"a name with dots needs quotes, as in [{_header((self.keys[0], f'{self.name}.{first}'))}]"
        self.refuse(f"unknown key; {hint}", key)

    def get(self, key: str, kind: type[T]) -> T | None:
        """Return a value, or None if it is missing or has another type."""
        try:
            return msgspec.convert(self.values[key], kind, strict=False) if key in self.values else None
        except msgspec.ValidationError:
            self.refuse(f"this must be {_TYPES[kind]}", key)
            return None

    def named(self, key: str, read: Callable[["Table"], T]) -> dict[str, T]:
        """Read the tables ``[key.NAME]``."""
        if not isinstance(values := self.values.get(key, {}), dict):
            self.refuse(f"write each as [{key}.NAME]", key)
            return {}
        return {str(name): each for name, each in self._read(key, values, read)}

    def listed(self, key: str, read: Callable[["Table"], T]) -> list[T]:
        """Read the tables ``[[key]]``. An empty ``[key]`` means none."""
        if not isinstance(values := self.values.get(key, {}), list) and values != {}:
            self.refuse(f"write each as [[{_header((*self.keys, key))}]]", key)
            return []
        return [each for _, each in self._read(key, dict(enumerate(values)), read)]

    def _read(self, key: str, tables: Mapping[Any, Any], read: Callable[["Table"], T]) -> Iterator[tuple[Any, T]]:
        for name, values in tables.items():
            table = Table(self.manifest, (*self.keys, key, name), values)
            with table.checking():
                if not isinstance(values, dict) or name == "":
                    raise UsageProblem("the name is empty" if name == "" else "this must be a table")
                yield name, read(table)


# --- writing ----------------------------------------------------------------------------------------------------------


def as_toml(tables: Tables) -> str:
    """Return the text of a manifest."""
    lines = []
    for keys, values in tables:
        lines.append(f"[[{_header(keys)}]]" if isinstance(keys[-1], int) else f"[{_header(keys)}]")
        lines += [*_pairs(values), ""]
    return "\n".join(lines)


def _header(keys: Keys) -> str:
    return ".".join(
        key if re.fullmatch(r"[\w-]+", key, re.ASCII) else _quoted(key) for key in keys if isinstance(key, str)
    )


def _pairs(values: Mapping[str, Any]) -> list[str]:
    return [f"{_header((key,))} = {_value(value)}" for key, value in values.items() if value is not None]


def _value(value: Any) -> str:
    if isinstance(value, dict):
        return f"{{ {', '.join(_pairs(value))} }}"
    if isinstance(value, str) and value.endswith("\n") and not re.search(r"'''|[\x00-\x08\x0b-\x1f\x7f-\x9f]", value):
        return f"'''\n{value}'''"
    return _quoted(value)


def _quoted(value: Any) -> str:
    return re.sub(r"[\x7f-\x9f]", lambda found: f"\\u{ord(found[0]):04x}", json.dumps(value, ensure_ascii=False))
