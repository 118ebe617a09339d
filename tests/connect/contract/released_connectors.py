"""Custom connectors that declare nothing, and a transform. The workers of earlier releases run them too."""

import json
from glob import glob
from pathlib import Path

from ottla.connect import Record, Sink, Source


class Plain(Sink):
    directory: str

    async def write(self, batch):
        lines = [record.value.decode() + "\n" for record in batch]
        with Path(self.directory, "out.jsonl").open("a") as file:
            file.writelines(lines)


class Lines(Source):
    files: str
    topic: str

    async def units(self):
        return glob(self.files)

    async def read(self, unit, position):
        with Path(unit).open("rb") as file:
            file.seek(position or 0)
            for line in file:
                if line.endswith(b"\n"):
                    yield Record(self.topic, line[:-1], position=file.tell())


def as_second(record):
    """Give the outputs of a second sink names of their own, and a negative ``v`` that tells them from the first's."""
    row = json.loads(record.value)
    return Record(f"second_{record.topic}", {**row, "v": -row["v"]}, record.key)
