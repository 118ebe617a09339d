"""The sink for files: each partition of a topic becomes a file of lines, or Parquet files."""

import fcntl
import logging
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from ottla.client import ConfigError
from ottla.common.durable_files import append_to_file, make_directory, replace_file, sync_directory

from ...checkpoints import Checkpoint, CheckpointUpdate, Strategy
from ...connector import Sink
from ...model import Batch
from ...outputs import foreign_output
from ..parquet.folder import DirectoryFolder
from ..parquet.options import NAME, Headers, Keys, ParquetOptions, Values, refuse_settings
from ..rows import line_of

STATE = ".ottla-connect.json"
"""The state file. For each output file it has ``[size, offset, topic id]`` as of the last complete write.

The size belongs to the file of that name. The offset belongs to the input partition that has this file name, whose
records are in other files if a transform routes them.
"""
CHECKPOINTS = ".ottla-checkpoints"
"""The entry of the state with the checkpoints of each input partition. Earlier releases take it for an empty file's.

They advance only the offset above, which therefore is that of the checkpoint in slot 0.
"""
NO_OFFSET = "-"
"""Stands for the topic id in the state of a file for which only a size is stored, and no offset."""

log = logging.getLogger("ottla.connect")


class FileSink(Sink):
    """Appends the values of a topic's records to ``DIRECTORY/TOPIC-PARTITION.SUFFIX``, each on a line.

    Nothing is lost or repeated, even after ``kill -9``: a file that is longer than its committed size is truncated.
    Several processes may share the directory. A file that was moved or removed is followed by a new one. The records of
    a topic that was created again are appended to the same files.

    With ``format = "parquet"`` it writes each record once into Parquet files, which never change, and stops at a topic
    that was created again.
    """

    directory: str
    """It is created if it is missing."""
    suffix: str = "jsonl"
    """The file name extension, without the dot, of files of lines."""
    format: Literal["values", "parquet"] = "values"
    """A line is a record's value. ``parquet`` writes a column for each field, and needs the extra ``tables``."""
    name: str = NAME
    """For Parquet: the path of a file in the directory. ``{date}`` is the day of all its records in UTC."""
    every_s: float = 60.0
    """For Parquet: a file ends at most this many seconds after its first record was read."""
    records: int = 100_000
    """For Parquet: the files of all partitions end when they have this many records together."""
    megabytes: int = 64
    """For Parquet: they also end when their records have about this size, before compression."""
    columns: dict[str, str] = {}  # noqa: RUF012
    """For Parquet: the types of fields, such as ``{price = "decimal(10,2)", at = "timestamp"}``. Other fields have the
    types of their schema, or inferred ones.
    """
    values: Values = "fields"
    """For Parquet: values are JSON objects or have a schema, or they are text or bytes for one column ``value``."""
    keys: Keys = "auto"
    """For Parquet: the type of the column ``_key``. With ``auto``, the registry and the first keys decide."""
    headers: Headers = "text"
    """For Parquet: what the values in the column ``_headers`` are."""

    checkpoint_strategy = Strategy.STORED_CHECKPOINT
    follows_recreated_topics = only_appends = True

    def check_settings(self) -> None:
        if self.format != "parquet":
            refuse_settings(self, ParquetOptions._fields)
        elif self.suffix not in (FileSink.suffix, "parquet"):
            raise ConfigError("suffix is a setting for lines.", hint="For Parquet, set name.")
        else:
            ParquetOptions.of(self).check()

    def implementation(self) -> Sink:
        if self.format != "parquet":
            return self
        from ..parquet.sink import ParquetSink

        return ParquetSink(ParquetOptions.of(self), lambda _: DirectoryFolder(Path(self.directory)))

    def open(self) -> None:  # type: ignore[override]
        self._directory = Path(self.directory)
        self._complete: dict[str, list[Any]] = {}
        make_directory(self._directory)
        with self._locked():
            if self._reconcile(list(self._complete)):
                self._note()

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Exclude other processes from the directory, and load the state that they have left."""
        if not self._directory.is_dir():
            make_directory(self._directory)
        descriptor = os.open(self._directory, os.O_RDONLY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            state = self._directory / STATE
            self._complete = msgspec.json.decode(state.read_bytes()) if state.exists() else {}
            yield
        finally:
            os.close(descriptor)

    def _reconcile(self, names: Iterable[str]) -> bool:
        """Truncate unfinished writes, and record the sizes of new and rotated files. True if the state changed."""
        has_changed = False
        for name in names:
            path = self._directory / name
            size = path.stat().st_size if path.exists() else 0
            if name not in self._complete or size < self._complete[name][0]:
                self._complete.setdefault(name, [0, 0, NO_OFFSET])[0] = size
                has_changed = True
            elif size > self._complete[name][0]:
                log.info("%s is cut back to %d bytes, its last complete write.", path, self._complete[name][0])
                os.truncate(path, self._complete[name][0])
        return has_changed

    def _name(self, topic: str, partition: int) -> str:
        return f"{quote(topic, safe='')}-{partition}.{self.suffix}"

    def destination_identity(self) -> object:
        return self.suffix

    def load_checkpoints(self, partitions: Sequence[tuple[str, int]]) -> list[Checkpoint]:  # type: ignore[override]
        with self._locked():
            sync_directory(self._directory)  # their writer may have been killed before it did
            return [each for key in partitions for each in self._stored(*key).values()]

    def _checkpoints(self) -> dict[str, list[str]]:
        texts: dict[str, list[str]] = self._complete.setdefault(CHECKPOINTS, [0, 0, NO_OFFSET, {}])[3]
        return texts

    def _stored(self, topic: str, partition: int) -> dict[int, Checkpoint]:
        """Return the checkpoints of an input partition by slot."""
        name = self._name(topic, partition)
        found = {each.slot: each for each in map(Checkpoint.parse, self._checkpoints().get(name, ()))}
        _, offset, *ids = self._complete.get(name, [0, 0, NO_OFFSET])
        topic_id, first = ids[0] if ids else self.topic_ids[topic], found.pop(0, None)
        if first is not None and first.topic_id == topic_id:
            found[0] = replace(first, offset=offset)
        elif topic_id not in (NO_OFFSET, None):
            found[0] = Checkpoint(topic, partition, offset, topic_id)
        return found

    def write(self, batch: Batch) -> None:  # type: ignore[override]
        lines: dict[str, list[bytes]] = {}
        for record in batch:
            lines.setdefault(self._name(record.topic, record.partition or 0), []).append(line_of(record))
        updates = {self._name(each.new.topic, each.new.partition): each for each in batch.checkpoints}
        with self._locked():
            if self._reconcile(lines.keys() | updates.keys()):
                self._note()  # so that these files are truncated after a crash, too
            for name, update in updates.items():
                self._advance(name, update, appends=name in lines)
            for name, some in lines.items():
                self._complete[name][0] = append_to_file(self._directory / name, b"".join(some))
            self._note()

    def _advance(self, name: str, update: CheckpointUpdate, *, appends: bool) -> None:
        new, stored = update.new, self._stored(update.new.topic, update.new.partition)
        update.check(stored.get(new.slot))
        if update.expected is None and stored and appends and self._complete[name][0] and not new.is_adopted:
            raise foreign_output(name, new)
        self._checkpoints()[name] = [str(each) for each in (stored | {new.slot: new}).values()]
        if not new.slot:
            self._complete[name][1:] = new.offset, new.topic_id

    def _note(self) -> None:
        """Replace the state file atomically and durably. This commits a write."""
        replace_file(self._directory / STATE, msgspec.json.encode(self._complete))
