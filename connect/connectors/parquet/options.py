"""The settings of a Parquet sink, and the names of its files."""

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import UTC, datetime
from typing import Any, Literal, NamedTuple
from urllib.parse import quote

from ottla.client import ConfigError
from ottla.client.spi.records import require_arrow

from ...connector import Sink

Values = Literal["fields", "text", "bytes"]
Keys = Literal["auto", "schema", "text", "bytes", "int"]
Headers = Literal["text", "bytes"]

NAME = "{topic}/{partition}/{offset}.parquet"
OWN_FOLDER = "_ottla"
"""The folder for checkpoints, schemas and temporary files. pyarrow and Spark ignore names that begin with ``_``."""
COLUMN_SETTINGS = ("columns", "values", "keys", "headers")
PART_BYTES_MAX = 255
"""The limit of file systems for each part of a path."""
_VARIABLE = re.compile(r"(\{(?:topic|partition|offset|date)\})")


class ParquetOptions(NamedTuple):
    """The settings for Parquet that ``files-sink`` and ``objects-sink`` share. FileSink describes them."""

    name: str
    every_s: float
    records: int
    megabytes: int
    columns: Mapping[str, str]
    values: Values
    keys: Keys
    headers: Headers

    @classmethod
    def of(cls, sink: Any) -> "ParquetOptions":
        return cls(*(getattr(sink, name) for name in cls._fields))

    def check(self) -> None:
        """Raise ConfigError if pyarrow is missing, or a setting is invalid. This does not import pyarrow."""
        require_arrow()
        for setting in ("every_s", "records", "megabytes"):
            if not getattr(self, setting) > 0:
                raise ConfigError(f"{setting} is {getattr(self, setting)}.", hint="Give a number above 0.")
        if self.values != "fields" and self.columns.keys() - {"value"}:
            raise ConfigError(f"values is {self.values}, so columns can only have the column value.")


def refuse_settings(sink: Sink, names: Iterable[str]) -> None:
    """Raise ConfigError if a sink of another format has changed any of the Parquet-only settings ``names``."""
    for name in names:
        if getattr(sink, name) != getattr(type(sink), name):
            raise ConfigError(f"{name} is a setting for Parquet.", hint='Add format = "parquet", or remove it.')


class FileNames:
    """Builds the names of files from the setting ``name``. Raises ConfigError if that setting is invalid."""

    def __init__(self, template: str, bytes_max: int) -> None:
        for part in ("{partition}", "{offset}", "{topic}"):
            if part not in template:
                raise ConfigError(f"name needs {part}, so that no two files have the same one.")
        if template.endswith((".gz", ".jsonl")):
            raise ConfigError(f"name is {template!r:.100}.", hint="End it with .parquet. The columns are compressed.")
        self._template, self._bytes_max = template, bytes_max
        self.has_date = "{date}" in template
        if not self.is_valid("t", 0):
            hint = f"Give a relative path without . or .., of at most {bytes_max} bytes."
            raise ConfigError(f"name is {template!r:.100}.", hint=hint)

    def name(self, topic: str, partition: int, offset: int, time_ms: int) -> str:
        """Return the name of the file that starts at ``offset``. ``time_ms`` is the timestamp of its first record."""
        return file_name(self._template, topic, partition, offset, time_ms)

    def is_valid(self, topic: str, partition: int) -> bool:
        """Whether a topic and partition give valid file paths. A transform may have set any text as the topic."""
        names = self.name(topic, partition, 0, 0), self.schema_name(topic, 0)
        parts = [part for name in names for part in name.split("/")]
        return all(len(name.encode()) <= self._bytes_max for name in names) and all(
            part not in ("", ".", "..") and len(part.encode()) <= PART_BYTES_MAX for part in parts
        )

    def schema_name(self, topic: str, number: int) -> str:
        """Return the name of a schema object. It is outside the topic's folder, which has only Parquet files."""
        name = f"{OWN_FOLDER}/schemas/{quote(topic, safe='')}/{number:010}.json"
        return f"{root}/{name}" if (root := _fixed_folder(self._template)) else name


def file_name(template: str, topic: str, partition: int, offset: int, time_ms: int) -> str:
    """Fill in the placeholders of a file name template: {topic}, {partition}, {offset} and {date}."""
    name = _filled(template, topic, partition).replace("{offset}", f"{offset:019}")
    if "{date}" in template:
        return name.replace("{date}", datetime.fromtimestamp(time_ms // 1000, UTC).date().isoformat())
    return name


def checkpoint_name(template: str, key: str) -> str:
    """Return the name of a checkpoint's file. It stays if the template changes within its folder."""
    name = f"{OWN_FOLDER}/checkpoints/{key}.checkpoint"
    return f"{root}/{name}" if (root := _fixed_folder(template)) else name


async def last_file(
    template: str, topic: str, partition: int, names_in: Callable[[str], Awaitable[list[str]]]
) -> tuple[str, int] | None:
    """Return the name of a partition's last file, and the number in it. ``names_in`` lists a folder."""
    filled = _filled(template, topic, partition)
    patterns = {"{offset}": "([0-9]{19})", "{date}": "[0-9]{4}-[0-9]{2}-[0-9]{2}"}
    pattern = re.compile("".join(patterns.get(part) or re.escape(part) for part in _VARIABLE.split(filled)))
    matches = filter(None, map(pattern.fullmatch, await names_in(_fixed_folder(filled))))
    return max(((match[0], int(match[1])) for match in matches), key=lambda found: found[1], default=None)


def _filled(template: str, topic: str, partition: int) -> str:
    return template.replace("{topic}", quote(topic, safe="")).replace("{partition}", str(partition))


def _fixed_folder(template: str) -> str:
    return _VARIABLE.split(template)[0].rpartition("/")[0]
