"""Gives a node's listeners and metrics its diagnosis. The rules and the SDK are loaded when it is first asked for."""

import asyncio
import contextvars
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from prometheus_client.core import GaugeMetricFamily, Metric

from ottla.common.errors import OttlaError
from ottla.common.tasks import cancel_and_wait
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.problems import Diagnosis
from ottla.raft.metadata.image import MetadataImage

from ..diagnosis.findings import ADVICE, May
from ..errors import ApiError
from ..history.cluster_events import QuorumView
from ..http.sdk_handlers import SdkHandlers

if TYPE_CHECKING:
    from ..http.connector_problems import ConnectorProblems
    from ..http.observer import Observer

SCRAPE_WAIT_S = 1.0
"""If the diagnosis takes longer, a scrape shows the one that the scrape before it has begun."""
SCRAPE_REUSE_S, SCRAPE_AGE_S_MAX = 5.0, 300.0
SERIES_MAX = 1_000


class NodeDiagnosis:
    """A node's diagnosis. It is also the Prometheus collector of ``ottla_problem`` and ``ottla_cluster_info``."""

    def __init__(
        self, sdk: SdkHandlers, image: Callable[[], MetadataImage], quorum: QuorumView, has_quorum: Callable[[], bool]
    ) -> None:
        self._sdk, self._image, self._quorum, self._has_quorum = sdk, image, quorum, has_quorum
        self._context = contextvars.copy_context()
        self._observer: Observer | None = None
        self._connectors: ConnectorProblems | None = None
        self._scraping: asyncio.Task[None] | None = None
        self._series: list[tuple[str, ...]] = []
        self._scraped_s = float("-inf")

    async def observer(self) -> "Observer":
        """Return the observer. Raises OttlaError."""
        client = await self._sdk.client()  # it imports the modules in an executor
        from ..http.connector_problems import ConnectorProblems
        from ..http.observer import Observer

        if self._observer is None:
            self._connectors = ConnectorProblems(self._sdk.client)
            self._observer = Observer(client, self._image, self._has_quorum, self._connectors, self._context)
        return self._observer

    async def handle(self, may: May, is_thorough: bool) -> Diagnosis:
        """Respond to a DiagnoseRequest. Raises ApiError."""
        try:
            return (await (await self.observer()).diagnosis(may, is_thorough=is_thorough))[1]
        except OttlaError as error:
            raise ApiError(ErrorCode.REQUEST_TIMED_OUT, str(error)) from error

    async def connector_causes(self, group: str) -> Mapping[str, str | None] | None:
        """Give the timeline the diagnosis of a worker group. See ``history.connector_events.ReadProblems``."""
        with suppress(OttlaError):
            await self.observer()
            assert self._connectors is not None
            return await self._connectors.causes(group)
        return None

    async def close(self) -> None:
        if self._scraping is not None:
            await cancel_and_wait(self._scraping)
        if self._observer is not None:
            await self._observer.close()

    # --- metrics ------------------------------------------------------------------------------------------------------

    async def before_scrape(self) -> None:
        """Renew the problems for a scrape. Only the quorum's leader reports them, or every node that knows none."""
        age_s = asyncio.get_running_loop().time() - self._scraped_s
        is_reporter = self._quorum.is_leader or self._quorum.leader_id is None
        if not is_reporter or age_s > SCRAPE_AGE_S_MAX:
            self._series = []
        if is_reporter and age_s >= SCRAPE_REUSE_S and (self._scraping is None or self._scraping.done()):
            self._scraping = asyncio.create_task(self._renew_series(), name="diagnosis", context=self._context.copy())
            await asyncio.wait({self._scraping}, timeout=SCRAPE_WAIT_S)

    async def _renew_series(self) -> None:
        with suppress(OttlaError):  # the last problems stay, so that their alerts do not end
            _, findings = await (await self.observer()).findings()
            faults = (each for each in findings[:SERIES_MAX] if each.severity != ADVICE)
            labels = ((each.code, str(each.facts.get("reason", "")), each.severity, each.subject) for each in faults)
            self._series, self._scraped_s = list(dict.fromkeys(labels)), asyncio.get_running_loop().time()

    def collect(self) -> Iterator[Metric]:
        image, of_cluster = self._image(), ("cluster_id", "cluster_name")
        info = GaugeMetricFamily("ottla_cluster_info", "The id and the name of this node's cluster", labels=of_cluster)
        info.add_metric((image.cluster_id or "", image.name), 1)
        yield info
        labels = (*of_cluster, "code", "reason", "severity", "subject")
        problems = GaugeMetricFamily("ottla_problem", "1 for each error and warning of the diagnosis", labels=labels)
        for each in self._series:
            problems.add_metric((image.cluster_id or "", image.name, *each), 1)
        yield problems
