"""The sink for targets of Singer."""

import shlex
from collections.abc import Iterable, Sequence
from typing import Literal

from ...connector import Sink
from ...model import Batch, Record
from .program import settings_of
from .writing import messages, note_tombstones, run_target


class SingerTarget(Sink):
    """Runs a target for each batch of JSON objects. After a crash, the last batch is written again.

    Rows are never deleted, since Singer has no message for that.
    """

    command: str
    """The command of the target, such as ``target-csv``."""
    config: str = ""
    """Its settings as JSON text, or the name of a file with them."""
    keys: list[str] = []  # noqa: RUF012  # a default, which nobody changes
    """The fields that identify a row, for targets that update rows."""
    every_s: float = 30.0
    """A batch ends so many seconds after its first record."""
    records: int = 50_000
    """A batch has at most so many records."""
    timeout_s: float = 3600.0
    """A batch that is not written after so many seconds has failed."""
    tombstones: Literal["skip", "refuse"] = "skip"
    """A record without a value cannot delete its row. It is skipped, counted and logged, or it is a dead letter."""

    async def open(self) -> None:
        """See Connector.open."""
        self._config = settings_of(self.config)
        self.batch_s, self.batch_records, self.batch_bytes = self.every_s, self.records, 64_000_000

    async def write(self, batch: Batch) -> None:
        """See Sink.write."""
        await run_target(shlex.split(self.command), self._config, list(self.describe(batch)), self.timeout_s)
        note_tombstones(self, batch)

    def identity_fields(self, record: Record) -> Sequence[str]:
        """See Sink.identity_fields."""
        return self.keys

    def describe(self, batch: Batch) -> Iterable[str]:
        """See Sink.describe."""
        return messages(batch, self.keys, skips_tombstones=self.tombstones == "skip")
