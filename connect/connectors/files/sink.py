"""The sink for files: each partition of a topic becomes a file of lines."""

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from ...connector import Sink
from ...model import Batch
from ..rows import line_of

STATE = ".ottla-connect.json"
"""The file beside the others that says how far they are complete: their size, the offset, and the id of the topic.

Sizes belong to the files that are written, and offsets to the names of the partitions that are read. Routers make these
differ.
"""
NO_OFFSET = "-"
"""The topic id of a file that has only a size."""


class FileSink(Sink):
    """Appends the values of a topic's records to ``DIRECTORY/TOPIC-PARTITION.SUFFIX``, each on a line.

    Nothing is lost or repeated, even after ``kill -9``: a file that is longer than was noted is cut back at the start.
    The records of a topic that was created again are appended to the same files.
    """

    directory: str
    """It is created if it is missing."""
    suffix: str = "jsonl"
    """The end of the names, behind a dot."""

    checks_topic_ids = refills_destination = only_appends = True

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
        ends = {self._name(*place): [end, self.topic_ids.get(place[0])] for place, end in batch.ends.items()}
        if new := (lines.keys() | ends.keys()) - self._complete.keys():  # so that a crash cuts these back, too
            for name in new:
                path = self._directory / name
                self._complete[name] = [path.stat().st_size if path.exists() else 0, 0, NO_OFFSET]
            self._note()
        sizes = {}
        for name, some in lines.items():
            with (self._directory / name).open("ab") as file:
                file.write(b"".join(some))
                file.flush()
                os.fsync(file.fileno())
                sizes[name] = file.tell()
        for name, size in sizes.items():
            self._complete[name][0] = size
        for name, end in ends.items():
            self._complete[name][1:] = end
        self._note()

    def _note(self) -> None:
        new = self._directory / f"{STATE}.new"
        with new.open("wb") as file:
            file.write(msgspec.json.encode(self._complete))
            file.flush()
            os.fsync(file.fileno())
        new.replace(self._directory / STATE)
