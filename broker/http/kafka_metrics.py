"""Builds the page `/metrics/kafka`, for this node or the whole cluster, so that no Kafka exporter is needed.

With 10,000 partitions that takes a tenth of a second. It is done on the event loop in short slices: a thread would
compete for the GIL, and delay each step of the loop by up to 5 ms.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import suppress

from ottla.common.scheduling import in_slices
from ottla.common.system import io_counters
from ottla.log.model import BrokerId, TopicIdPartition
from ottla.protocol.nodes import KafkaMetricsRequest, KafkaMetricsResponse
from ottla.protocol.requests import ErrorResponse

from ..metrics.kafka_names import (
    LogOffsetGauges,
    MetricsPage,
    QuorumGauges,
    RequestLines,
    Steps,
    add_cluster,
    add_disk,
    add_group,
    add_node,
    add_partitions,
)
from ..metrics.request_metrics import RequestMetrics
from ..progress.monitor import ProgressMonitor
from ..replication.replica_manager import ReplicaManager
from .sdk_handlers import SdkHandlers

REQUEST_TIMEOUT_S = 5.0


class KafkaMetrics:
    """Builds the page `/metrics/kafka`.

    ``quorum`` returns this node's view of the quorum, and the number of unclean elections that it has seen.
    """

    def __init__(
        self,
        manager: ReplicaManager,
        groups: ProgressMonitor,
        quorum: Callable[[], tuple[QuorumGauges, int]],
        sdk: SdkHandlers,
        requests: RequestMetrics,
    ) -> None:
        self._manager = manager
        self._groups = groups
        self._quorum = quorum
        self._sdk = sdk
        self._requests = RequestLines(requests)

    async def page(self, *, of_cluster: bool) -> AsyncIterator[bytes]:
        """Return this node's metrics page in chunks. ``of_cluster`` adds the metrics of all nodes that respond."""
        page = await self._built(self._own)
        if of_cluster:
            await _do(_merge(page, await self._query_others(KafkaMetricsRequest())))
        return _encoded(page)

    async def of_cluster(self) -> dict[int, KafkaMetricsResponse | str]:
        """Collect the sums by topic for the console: each node's response, or the reason why there is none."""
        own, others = await asyncio.gather(self.handle(sums=True), self._query_others(KafkaMetricsRequest(sums=True)))
        return {self._manager.local: own, **others}

    async def handle(self, sums: bool) -> KafkaMetricsResponse:
        """Return this node's metrics to another node. With ``sums``, only the sums by topic."""
        if not sums:
            return KafkaMetricsResponse((await self._built(self._own)).families)
        await self._groups.renew()
        progress, coverage = await self._groups.sums()
        await self._manager.totals.renew()
        await self._manager.totals.count_records()
        families: dict[str, dict[str, int]] = {}
        await _do(self._manager.totals.by_topic.copy_to(families, self._manager.traffic))
        return KafkaMetricsResponse(families, progress, coverage)

    async def _built(self, add: Callable[[MetricsPage], Steps]) -> MetricsPage:
        await self._groups.renew()
        page = MetricsPage()
        await _do(add(page))
        return page

    async def _query_others(self, request: KafkaMetricsRequest) -> dict[int, KafkaMetricsResponse | str]:
        """Return the response of each other active node, or the reason why there is none."""
        image = self._manager.image
        others = [broker for broker, known in image.brokers.items() if known.active and broker != self._manager.local]
        return dict(
            zip(others, await asyncio.gather(*(self._query(broker, request) for broker in others)), strict=True)
        )

    async def _query(self, broker: int, request: KafkaMetricsRequest) -> KafkaMetricsResponse | str:
        response = await self._sdk.send_or_explain(BrokerId(broker), request, REQUEST_TIMEOUT_S)
        if isinstance(response, KafkaMetricsResponse | str):
            return response
        return response.message if isinstance(response, ErrorResponse) else "it sent an unexpected response"

    def _own(self, page: MetricsPage) -> Steps:
        manager, image = self._manager, self._manager.image
        quorum, unclean_elections = self._quorum()

        def log_of(topic: str, number: int) -> LogOffsetGauges | None:
            replica = manager.replicas.get(TopicIdPartition(image.topics[topic].topic_id, number))
            if replica is None or replica.leader is None:
                return None
            return LogOffsetGauges(replica.log.log_start_offset, replica.high_watermark)

        def sizes() -> Iterator[tuple[str, int, int]]:
            for replica in list(manager.replicas.values()):
                yield replica.name.topic, replica.partition, replica.log.size_bytes

        if quorum.is_leader:
            yield from add_cluster(page, image, unclean_elections)
        partitions = yield from add_partitions(page, image, manager.local, log_of, leads_quorum=quorum.is_leader)
        for group, found in self._groups.groups():
            yield from add_group(page, group, found.members, found.partitions, found.topics)
        yield from add_node(page, image, manager.local, quorum, partitions, dict(manager.traffic), sizes())
        yield from self._requests.add(page, manager.local)
        with suppress(OSError):  # only Linux has these counters
            add_disk(page, manager.local, io_counters())


async def _encoded(page: MetricsPage) -> AsyncIterator[bytes]:
    async for pieces in in_slices(page.pieces()):
        yield "".join(pieces).encode()


async def _do(steps: Steps) -> None:
    async for _ in in_slices(steps):
        pass


def _merge(page: MetricsPage, responses: Mapping[int, KafkaMetricsResponse | str]) -> Steps:
    for response in responses.values():
        for family, lines in ({} if isinstance(response, str) else response.families).items():
            known = page.families.get(family, {}).keys()
            for labels, value in lines.items():
                yield
                if labels not in known:
                    page.add_line(family, labels, value)
