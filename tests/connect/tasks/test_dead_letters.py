"""A record that is too large even for the topic of dead letters stops its source."""

from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.connect import Bad, Record, Source, testing
from ottla.connect.tasks.dead_letters import write_dead_letter_in_transaction
from ottla.connect.tasks.encoding import encoded
from ottla.connect.tasks.source.task import SourceTask
from tests.client.time_limit import limited

LIMIT = 100


class Outputs(testing.MemorySourceOutputs):
    """Accepts no large records in any topic."""

    def send(self, record: Record) -> None:
        if len(encoded(record.value) or b"") + len(encoded(record.key) or b"") > LIMIT:
            raise Bad(record, "too large")
        super().send(record)


class Mixed(Source):
    """Yields a large record between small ones."""

    async def units(self) -> list[str]:
        return ["a.log"]

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Record]:
        if position is None:
            yield Record("t", b"one", position={"byte": 3})
            yield Record("t", b"x" * 1_000, b"k" * 200, position={"byte": 1_003})
            yield Record("t", b"two", position={"byte": 1_006})


@limited
async def test_a_record_that_is_too_large_is_not_cut(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(testing.sources, "MemorySourceOutputs", Outputs)
    offset_store = testing.MemoryOffsetStore()
    task = SourceTask(
        Mixed(), offset_store, partial(write_dead_letter_in_transaction, "logs"), poll_interval_s=0, quiet_commit_s=0
    )
    with pytest.raises(
        ConfigError, match=r"from a.log after position .*3.*1000 bytes are too many for dlq.connect-logs"
    ):
        await task.run()
    assert (offset_store.seen, offset_store.stored) == ([], {})
