"""Custom connectors as the manual of 0.4.0 has them, and a transform. They must run unchanged."""

import json
import sqlite3
from glob import glob
from pathlib import Path

from ottla.connect import Record, Sink, Source


class Plain(Sink):
    directory: str

    async def write(self, batch):
        lines = [record.value.decode() + "\n" for record in batch]
        with Path(self.directory, "out.jsonl").open("a") as file:
            file.writelines(lines)


class Exact(Sink):
    """Stores ``batch.ends`` with the records."""

    file: str

    async def open(self):
        self.database = sqlite3.connect(self.file)
        self.database.execute("CREATE TABLE IF NOT EXISTS lines (line)")
        self.database.execute("CREATE TABLE IF NOT EXISTS ends (topic, part, next, PRIMARY KEY (topic, part))")

    async def offsets(self, partitions):
        return {(t, p): end for t, p, end in self.database.execute("SELECT * FROM ends") if (t, p) in partitions}

    async def write(self, batch):
        with self.database as database:
            database.executemany("INSERT INTO lines VALUES (?)", [(record.value.decode(),) for record in batch])
            database.executemany("REPLACE INTO ends VALUES (?, ?, ?)", [(*at, end) for at, end in batch.ends.items()])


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
