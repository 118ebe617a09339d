"""Sources and the relay of an outbox write topics, and sinks copy these, while their processes are replaced.

At the end each topic must have every row of its origin once, and each destination every record of the topics. The
origins and destinations are those of the connectors' contract that lie on the disk of the programs.
"""

import asyncio
import json
from typing import ClassVar

from msgspec.structs import replace

from ottla.client.client import Client, connect
from ottla.common.system import sync_path
from tests.connect.contract.destinations import SINKS
from tests.connect.contract.origins import SOURCES

from ..group.messages import Order
from ..stage import Stage, rng
from .copy import SEND_TIMEOUT_S, CopyWorkload

ORIGINS = ("outbox", "files", "sqlite")
"""Each writes the topic of its name. The last one needs real threads."""
DESTINATIONS = ("files", "sqlite")
ROWS_MAX = 4


class ConnectWorkload(CopyWorkload):
    name = "connect"
    names: ClassVar[tuple[str, ...]] = ("sources", "sinks")
    overlaps = False  # a source that is replaced stops
    not_kinds = ("last-epochs",)  # that fences each producer, as a replacement does
    topics: ClassVar[tuple[str, ...]] = ORIGINS

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self._rows: dict[str, list[int]] = {name: [] for name in (ORIGINS if stage.has_threads else ORIGINS[:-1])}
        self.writers = len(self._rows)

    async def start(self) -> None:
        directory = self._stage.directory
        assert directory is not None
        self._origins = {name: SOURCES[name].system(None, directory, f"from_{name}") for name in self._rows}
        self._destinations = {name: SINKS[name].system(None, directory, f"to_{name}") for name in DESTINATIONS}
        for path in (*directory.rglob("*"), directory):
            sync_path(path)
        await super().start()

    def order(self, transactional_id: str) -> Order:
        sources = {
            origin.name: {"use": SOURCES[name].use, **origin.settings(name)} for name, origin in self._origins.items()
        }
        sinks = {
            each.name: {"use": SINKS[name].use, "topics": ORIGINS, **SINKS[name].settings, **each.settings()}
            for name, each in self._destinations.items()
        }
        return replace(super().order(transactional_id), connectors=sources if transactional_id == "sources" else sinks)

    async def _write(self, partition: int) -> None:
        name, history = ORIGINS[partition], self._stage.history
        dice, origin = rng(self._stage, f"rows {name}"), self._origins[name]
        while not self._stopping:
            values = [next(self._values) for _ in range(dice.randint(1, ROWS_MAX))]
            origin.add([(value, value) for value in values], name)
            origin.sync()
            self._rows[name] += values
            for value in values:
                history.complete(
                    history.invoke(partition + 1, "original", {"partition": partition, "value": value}), "ok"
                )
            await asyncio.sleep(dice.uniform(0, len(ORIGINS) * ROWS_MAX / self._stage.rate))

    async def _read(self) -> list[list[list[int]]]:
        """Return each origin with its topic, and then all topics with each destination."""
        async with connect(self._stage.servers) as client:
            topics = {name: await _values(client, name) for name in self._rows}
        records = sorted(value for values in topics.values() for value in values)
        return [
            *([self._rows[name], topics[name]] for name in self._rows),
            *([records, sorted(value for _, value in each.rows())] for each in self._destinations.values()),
        ]


async def _values(client: Client, topic: str) -> list[int]:
    async with client.consumer(topic, request_timeout_s=SEND_TIMEOUT_S) as consumer:
        return sorted([json.loads(record.value)["v"] async for record in consumer.read_to_end()])
