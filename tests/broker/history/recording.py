"""A node's writer and store, which take samples at any time that a test chooses."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from ottla.broker.history.frames import key_of
from ottla.broker.history.recorder import HistoryWriter
from ottla.broker.history.sampler import Samples
from ottla.broker.history.series import MergedSeries, merge_series, read_series, step_for
from ottla.broker.history.store import HistoryStore
from ottla.broker.history.tiers import NODE, STEP_S
from ottla.log.environment.storage import Storage, SystemStorage
from ottla.log.model import BrokerId
from ottla.protocol.history import ReadSeriesRequest

MIDNIGHT_S = 1_800_057_600
Values = Mapping[str, Sequence[float]]


async def at_once(call: Callable[[], Any]) -> Any:
    return call()


class Recording:
    def __init__(self, path: Path, node: int = 1, storage: Storage | None = None, members: int = 1) -> None:
        path.mkdir(exist_ok=True)
        self.path, self.node, self.storage, self.members = path, BrokerId(node), storage or SystemStorage(), members
        self.restart()

    def restart(self) -> None:
        self.store = HistoryStore(self.storage, self.path, self.node)
        self.writer = HistoryWriter(self.node, self.store, at_once)
        self.writer.recover()

    async def add(self, time_s: int, topics: Values | None = None, groups: Values | None = None, **node: float) -> None:
        """Record the step that begins ``time_s`` after MIDNIGHT_S."""
        rows = [{key_of(name): row for name, row in (each or {}).items()} for each in (topics, groups)]
        own = {key_of(""): [node.get(column, 0.0) for column in NODE.columns]}
        await self.writer.add(MIDNIGHT_S + time_s, STEP_S, self.members, Samples(own, *rows, {}))
        await self.writer.flush()

    async def add_all(self, start_s: int, end_s: int, every_s: int = STEP_S, **values: Any) -> None:
        for time_s in range(start_s, end_s, every_s):
            await self.add(time_s, **values)


def query(
    recordings: Sequence[Recording], start_s: int, end_s: int, kind: Any = "node", name: str = "", step_s: int = 0
) -> MergedSeries:
    step_s = step_s or step_for(start_s, end_s)
    request = ReadSeriesRequest(kind, name, MIDNIGHT_S + start_s, step_s, -((start_s - end_s) // step_s))
    found = [series for each in recordings for series in read_series(each.store, request)]
    return merge_series(request, MIDNIGHT_S + end_s, found)
