"""Kafka Connect's FileStreamSource and FileStreamSink, so that workers can resume where Kafka Connect has stopped.

For new connectors there are ``files-source`` and ``files-sink``, which do more.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ottla.common.durable_files import append_to_file

from ..checkpoints import Strategy
from ..connector import Sink, Source
from ..model import Batch, Record

CHUNK_BYTES = 1 << 20


class FileStreamSource(Source):
    """Reads the lines of one file as records, including lines that are appended later."""

    file: str
    topic: str
    batch_size: int = 2000

    def units(self) -> list[Any]:  # type: ignore[override]
        return [{"filename": self.file}]

    async def origin_fingerprint(self, unit: Any, position: Any) -> str | None:
        return await super().origin_fingerprint(self.file, position)

    def read(self, unit: Any, position: int | None) -> Iterator[Any]:  # type: ignore[override]
        path = Path(self.file)
        if not path.exists():
            return
        with path.open("rb") as file:
            file.seek(position or 0)
            while lines := file.readlines(CHUNK_BYTES):
                end = file.tell()
                if not lines[-1].endswith(b"\n"):  # it is still being written
                    end -= len(lines.pop())
                if not lines:
                    return
                records = [Record(self.topic, line.rstrip(b"\r\n")) for line in lines]
                records[-1].position = end
                yield records


class FileStreamSink(Sink):
    """Appends the values of records to one file, each on a line."""

    file: str

    checkpoint_strategy = Strategy.GROUP_OFFSETS

    def write(self, batch: Batch) -> None:  # type: ignore[override]
        lines = ((b"null" if record.value is None else record.value) + b"\n" for record in batch)
        append_to_file(Path(self.file), b"".join(lines))
