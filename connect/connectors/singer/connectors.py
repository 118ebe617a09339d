"""The source for Singer taps, and the sink for Singer targets."""

import asyncio
import shlex
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Any, Literal

from ottla.client.spi.schemas import Form

from ...checkpoints import Strategy
from ...connector import Sink, Source
from ...model import Batch, CaughtUp, Record
from ...secrets import hide
from ...tasks.progress import SLOW_S
from .protocol import file_of, messages, note_tombstones, read_tap, run_target, settings_of, stream_declarer


class SingerTap(Source):
    """Runs a tap repeatedly. Its records become JSON objects, with their key properties as the record's key.

    A tap emits its state periodically. After a crash, the records since the last state are written again.
    """

    command: str
    """The command of the tap, such as ``tap-github`` or ``/venvs/tap/bin/tap-github``."""
    config: str = ""
    """Its settings as JSON text, or the name of a file with them, which the tap may update."""
    catalog: str = ""
    """The name of a file that selects streams, for taps that need one."""
    topic: str = "{stream}"
    """The topic. ``{stream}`` is replaced."""
    share_topics: bool = False
    """Whether it may write to a topic that has another source's table. Rows with equal keys replace each other."""
    every_s: float = 300.0
    """The pause in seconds after a run."""
    silence_s: float = 600.0
    """A tap that writes nothing for this many seconds has failed."""

    captures_tables = compares_first_records = True
    origin_settings = ("command", "config")

    async def open(self) -> None:
        self._files = {"config": settings_of(self.config)}
        if path := file_of(self.config):  # a tap may store new tokens in it
            self._files["config"] = path
        if self.catalog:
            self._files["catalog"] = settings_of(self.catalog)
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
        declare = stream_declarer(self, [self.command, self.config], self.topic, may_share=self.share_topics)
        return read_tap(shlex.split(self.command), self._files, state, self.topic, self.silence_s, declare)


# --- sink -------------------------------------------------------------------------------------------------------------


class SingerTarget(Sink):
    """Runs a target for each batch of JSON objects. After a crash, the last batch may be written again.

    Rows are never deleted, since Singer has no message for that.
    """

    command: str
    """The command of the target, such as ``target-csv``."""
    config: str = ""
    """Its settings as JSON text, or the name of a file with them."""
    keys: list[str] = []  # noqa: RUF012  # a default, which nobody changes
    """The fields that identify a row, for targets that update rows."""
    every_s: float = 30.0
    """A batch ends this many seconds after its first record."""
    records: int = 50_000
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
        return hide(self.command), hide(self.config)

    async def open(self) -> None:
        self._config = settings_of(self.config)
        self.batch_s, self.batch_records, self.batch_bytes = self.every_s, self.records, 64_000_000

    async def write(self, batch: Batch) -> None:
        await run_target(shlex.split(self.command), self._config, list(self.describe(batch)), self.timeout_s)
        note_tombstones(self, batch)

    def replaces_row(self, record: Record) -> bool:
        return bool(self.keys)

    def identity_fields(self, record: Record) -> Sequence[str]:
        return self.keys

    def describe(self, batch: Batch) -> Iterable[str]:
        return messages(batch, self.keys, self.tombstones)
