"""The sink for files: each partition of a topic becomes a file of lines."""

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote

import msgspec

from ...connector import Sink
from ...model import Batch
from ..rows import line_of

STATE = ".ottla-connect.json"
"""The file beside the others that says how far they are complete: their size, the offset, and the id of the topic."""


class FileSink(Sink):
    """Appends the values of a topic's records to ``DIRECTORY/TOPIC-PARTITION.SUFFIX``, each on a line.

    Nothing is lost or repeated, even after ``kill -9``: a file that is longer than was noted is cut back at the start.
    The records of a topic that was created again are appended to the same files.
    """

    directory: str
    """It is created if it is missing."""
    suffix: str = "jsonl"
    """The end of the names, behind a dot."""

    checks_topic_ids = True

    def open(self) -> None:  # type: ignore[override]
        """See Connector.open."""
        self._directory = Path(self.directory)
        self._directory.mkdir(parents=True, exist_ok=True)
        state = self._directory / STATE
        self._complete: dict[str, list[Any]] = msgspec.json.decode(state.read_bytes()) if state.exists() else {}
        for name, place in self._complete.items():
            path = self._directory / name
            if not path.exists():  # somebody has taken it away, and a new one begins
                place[0] = 0
            elif path.stat().st_size > place[0]:
                os.truncate(path, place[0])
        self._files: dict[str, BinaryIO] = {}

    def close(self) -> None:  # type: ignore[override]
        """See Connector.close."""
        for file in getattr(self, "_files", {}).values():
            file.close()

    def _name(self, topic: str, partition: int) -> str:
        return f"{quote(topic, safe='')}-{partition}.{self.suffix}"

    def offsets(self, partitions: Iterable[tuple[str, int]]) -> Mapping[tuple[str, int], int]:  # type: ignore[override]
        """See Sink.offsets."""
        names = {place: self._name(*place) for place in partitions}
        found = {}
        for place, name in names.items():
            if name in self._complete and self._complete[name][2:] in ([], [self.topic_ids.get(place[0])]):
                found[place] = self._complete[name][1]
        return found

    def write(self, batch: Batch) -> None:  # type: ignore[override]
        """See Sink.write."""
        lines: dict[str, list[bytes]] = {}
        for record in batch:
            name = self._name(record.topic, record.partition or 0)
            lines.setdefault(name, []).append(line_of(record))
        for name, some in lines.items():
            file = self._files.get(name)
            if file is None:
                file = self._files[name] = (self._directory / name).open("ab")
            file.write(b"".join(some))
            file.flush()
            os.fsync(file.fileno())
        for (topic, partition), end in batch.ends.items():
            name = self._name(topic, partition)
            self._complete[name] = [self._files[name].tell(), end, self.topic_ids.get(topic)]
        self._note()

    def _note(self) -> None:
        new = self._directory / f"{STATE}.new"
        with new.open("wb") as file:
            file.write(msgspec.json.encode(self._complete))
            file.flush()
            os.fsync(file.fileno())
        new.replace(self._directory / STATE)
