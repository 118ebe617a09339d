"""`ottla connect new`: generates a custom connector, with its test and a configuration file."""

import keyword
from pathlib import Path

from ottla.client import ConfigError, OttlaError
from ottla.common.messages import eprint

SOURCE = '''\
"""The source {name}."""

from collections.abc import AsyncIterator

from ottla.connect import Record, Source


class {kind}(Source):
    """The lines of a file. Read something else here."""

    file: str
    topic: str

    async def read(self, unit: str, position: int | None) -> AsyncIterator[Record]:
        """Yield what follows a position: that of the last stored record, or None at the beginning."""
        with open(self.file, "rb") as file:
            file.seek(position or 0)
            for line in file:
                yield Record(self.topic, line.rstrip(), position=file.tell())
'''
SOURCE_TEST = '''\
"""Kills the source at every await. Nothing may be lost or repeated."""

import asyncio
from pathlib import Path

from {name} import {kind}

from ottla.connect.testing import check_source


def test_{name}(tmp_path: Path) -> None:
    (tmp_path / "in.txt").write_text("one\\ntwo\\n")

    def make() -> {kind}:
        source = {kind}()
        source.file, source.topic = str(tmp_path / "in.txt"), "{name}"
        return source

    found = asyncio.run(check_source(make))
    assert [value for _, _, value in found] == [b"one", b"two"]
'''
SINK = '''\
"""The sink {name}."""

import os

from ottla.connect import Batch, Sink, Strategy


class {kind}(Sink):
    """Appends values to a file. Write them elsewhere here."""

    file: str

    checkpoint_strategy = Strategy.GROUP_OFFSETS

    async def write(self, batch: Batch) -> None:
        """Store all records durably before this returns. If it raises an error, they are redelivered."""
        with open(self.file, "ab") as file:
            file.writelines((record.value or b"") + b"\\n" for record in batch)
            file.flush()
            os.fsync(file.fileno())
        directory = os.open(os.path.dirname(self.file) or ".", os.O_RDONLY)  # the name of a new file needs a sync too
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
'''
SINK_TEST = '''\
"""Kills the sink at every await. Nothing may be lost; records may come twice."""

import asyncio
from pathlib import Path

from {name} import {kind}

from ottla.connect import Record
from ottla.connect.testing import check_sink


def test_{name}(tmp_path: Path) -> None:
    path = tmp_path / "out.txt"

    def make() -> {kind}:
        sink = {kind}()
        sink.file = str(path)
        return sink

    async def read() -> set[str]:
        found = set(path.read_text().split())
        path.unlink()
        return found

    records = [Record("{name}", "one"), Record("{name}", "two")]
    asyncio.run(check_sink(make, records, read, expected={{"one", "two"}}))
'''
SETTINGS = """\
[{name}]
use = "{name}:{kind}"
file = "{file}"
{topics}
"""


def write_connector(name: str, *, is_sink: bool) -> None:
    """Write NAME.py, test_NAME.py and NAME.toml into the working directory. Raises OttlaError if one exists."""
    if not name.isidentifier() or keyword.iskeyword(name) or name != name.lower():
        raise ConfigError(f"{name!r:.100} is no name for a module.", hint="Use lowercase letters, digits and _.")
    substitutions = {
        "name": name,
        "kind": name.title().replace("_", ""),
        "file": "out.txt" if is_sink else "in.txt",
        "topics": f'topics = ["{name}"]' if is_sink else f'topic = "{name}"',
    }
    texts = {
        f"{name}.py": SINK if is_sink else SOURCE,
        f"test_{name}.py": SINK_TEST if is_sink else SOURCE_TEST,
        f"{name}.toml": SETTINGS,
    }
    for file in texts:
        if Path(file).exists():
            raise OttlaError(f"{file} exists already.", code="OTTLA-DATA-UNUSABLE", hint="Choose another name.")
    for file, text in texts.items():
        Path(file).write_text(text.format(**substitutions))
    eprint(f"Wrote {', '.join(texts)}. Test it: pytest test_{name}.py. Preview it: ottla connect try {name}.toml")
