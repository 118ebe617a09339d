"""The connectors for dlt. It runs in a subprocess that uses the Singer protocol, as a tap or a target."""

import asyncio
import json
import sys
import tempfile
from collections.abc import AsyncIterator, Iterable, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Literal

from ottla.client import ConfigError
from ottla.client.spi.schemas import Form
from ottla.common.extras import missing_extra

from ...checkpoints import Strategy
from ...connector import Sink, Source
from ...model import Bad, Batch, CaughtUp, Record
from ...tasks.progress import SLOW_S
from ...typed_sink import BadRecords
from ..singer.protocol import by_topic, messages, note_tombstones, read_tap, run_target, stream_declarer


def _program(name: str) -> list[str]:
    if find_spec("dlt") is None:
        raise missing_extra("dlt", "dlt")
    return [sys.executable, "-m", f"{__package__}.{name}"]


class DltSource(Source):
    """Runs a source or resource of dlt repeatedly. Its items become JSON objects.

    dlt's state has the cursors of incremental resources. After a crash, the last run may be repeated.
    """

    resource: str
    """The function, as ``module:function``. It gets its arguments as dlt finds them, such as from ``secrets.toml``."""
    topic: str = "{stream}"
    """The topic. ``{stream}`` is replaced by the name of the resource."""
    share_topics: bool = False
    """Whether it may write to a topic that has another source's table. Rows with equal keys replace each other."""
    every_s: float = 300.0
    """The pause in seconds after a run."""
    silence_s: float = 600.0
    """A run that writes nothing for this many seconds has failed."""

    captures_tables = compares_first_records = True
    origin_settings = ("resource",)

    async def open(self) -> None:
        self._command = _program("tap")
        self._due_s = 0.0  # the time of the next run

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Any]:
        loop = asyncio.get_running_loop()
        if self._due_s:  # the last run has read everything
            yield CaughtUp(max(0.0, self._due_s - loop.time()) + SLOW_S)
        await asyncio.sleep(self._due_s - loop.time())
        async for item in self._run(position):
            yield item
        self._due_s = loop.time() + self.every_s

    def sample(self, unit: Any) -> AsyncIterator[Any]:
        return self._run(None)

    def _run(self, state: Any) -> AsyncIterator[Any]:
        files = {"config": {"resource": self.resource, "path": sys.path}}  # it may be beside the configuration
        declare = stream_declarer(self, [self.resource], self.topic, may_share=self.share_topics)
        return read_tap(self._command, files, state, self.topic, self.silence_s, declare)


class DltSink(Sink):
    """Writes JSON objects to a destination of dlt, in a table for each topic. New fields become new columns.

    With ``keys``, later rows replace older ones. Without them, a crash may write the last batch again. A record
    with a value that its column would change is refused. Rows are never deleted.
    """

    destination: str
    """Such as ``duckdb``, ``bigquery`` or ``snowflake``. dlt finds its credentials, such as in ``secrets.toml``."""
    dataset: str
    """The dataset, which most destinations call a schema."""
    keys: list[str] = []  # noqa: RUF012  # a default, which nobody changes
    """The fields that identify a row."""
    every_s: float = 30.0
    """A batch ends this many seconds after its first record."""
    records: int = 100_000
    """A batch has at most this many records."""
    timeout_s: float = 3600.0
    """A batch that is not written after this many seconds has failed."""
    tombstones: Literal["auto", "skip", "refuse"] = "auto"
    """A record without a value cannot delete its row. It is skipped, counted and logged, or it is refused. By default,
    it is refused if ``keys`` is set, which holds its topic.
    """

    checkpoint_strategy = Strategy.GROUP_OFFSETS

    def record_form(self) -> Form:
        return "rows"

    def destination_identity(self) -> object:
        return self.destination, self.dataset

    async def open(self) -> None:
        self._command = _program("target")
        self.batch_s, self.batch_records, self.batch_bytes = self.every_s, self.records, 64_000_000

    async def write(self, batch: Batch) -> None:
        lines = list(self.describe(batch))
        with tempfile.TemporaryDirectory(prefix="ottla-dlt-") as directory:
            path = Path(directory) / "report.json"
            config = {"destination": self.destination, "dataset": self.dataset}
            await run_target(self._command, {**config, "report": str(path)}, lines, self.timeout_s)
            report = json.loads(path.read_text()) if path.exists() else {}
        if "shared" in report:
            raise ConfigError(
                "dlt has one table for the topics {} and {}, whose rows would replace each other.".format(
                    *report["shared"]
                ),
                hint="Rename the second with a transform, such as RegexRouter. If it replaces the first, give it that "
                "name.",
            )
        if report:
            records = [
                record for some in by_topic(batch).values() for record in (None, *some)
            ]  # None for each SCHEMA line
            raise BadRecords([Bad(it, reason) for line, reason in report["refused"] if (it := records[line])])
        note_tombstones(self, batch)

    def replaces_row(self, record: Record) -> bool:
        return bool(self.keys)

    def identity_fields(self, record: Record) -> Sequence[str]:
        return self.keys

    def describe(self, batch: Batch) -> Iterable[str]:
        return messages(batch, self.keys, self.tombstones)
