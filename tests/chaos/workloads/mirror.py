"""A mirror copies a topic to a standby, while its process is replaced.

At the end the standby must have every record of the original once, in the same order.
"""

from typing import ClassVar

from msgspec.structs import replace

from ottla.client.client import connect

from ..group.messages import Order
from .copy import ORIGINAL, PARTITIONS, CopyWorkload, values_of


class MirrorWorkload(CopyWorkload):
    name = "mirror"
    kinds = ("member-cut",)
    serves_kafka = True
    names: ClassVar[tuple[str, ...]] = ("mirror",)
    overlaps = False  # each supervisor would start its mirror again, and so replace the other one
    topics: ClassVar[tuple[str, ...]] = (ORIGINAL,)

    async def start(self) -> None:
        self._standby = await self._stage.start_standby()
        await super().start()

    def order(self, transactional_id: str) -> Order:
        source = ",".join(f"{host}:{port}" for host, port in self._stage.kafka_servers)
        return replace(super().order(transactional_id), servers=self._standby, source=source)

    async def _read(self) -> list[list[list[int]]]:
        async with connect(self._stage.servers) as primary, connect(self._standby) as standby:
            standby.cluster.follows = False
            copied = {topic.name for topic in await standby.admin.list_topics()}
            return [
                [
                    await values_of(primary, ORIGINAL, p),
                    await values_of(standby, ORIGINAL, p) if ORIGINAL in copied else [],
                ]
                for p in range(PARTITIONS)
            ]
