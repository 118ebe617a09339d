"""Metrics about the state of the cluster as a node knows it: voters, silent nodes, and how far an upgrade is.

They are read from the node's own metadata when Prometheus scrapes it. No other node is asked.
"""

from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from prometheus_client.core import GaugeMetricFamily, Metric

from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.levels import NEWEST, level_to_use


class ClusterView(NamedTuple):
    """What a node knows of its cluster. Unless it ``has_leader``, the image may be out of date."""

    image: MetadataImage
    voters: Collection[int]
    has_leader: bool


def spare_voters(view: ClusterView) -> int:
    """Return how many voters may still fail, as `ottla status` prints it. Without a leader, none may."""
    if not view.has_leader:
        return 0
    active = sum(number in view.voters and not broker.fenced for number, broker in view.image.brokers.items())
    return max(0, active - (len(view.voters) // 2 + 1))


class ClusterCollector:
    """A collector for Prometheus. ``version`` is that of this node's release."""

    def __init__(self, look: Callable[[], ClusterView], version: str) -> None:
        self._look = look
        self._version = version

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics. The registry calls this at every scrape."""
        view = self._look()
        yield GaugeMetricFamily("ottla_quorum_voters", "Voters of the metadata quorum", len(view.voters))
        yield GaugeMetricFamily("ottla_quorum_spare", "Voters that may still fail", spare_voters(view))
        silent = GaugeMetricFamily("ottla_node_silent", "1 if the quorum does not hear this node", labels=["id"])
        for number, broker in view.image.brokers.items() if view.has_leader else ():
            silent.add_metric([str(number)], float(broker.fenced))
        yield silent
        build = GaugeMetricFamily("ottla_build_info", "The release of this node", labels=["version"])
        build.add_metric([self._version], 1)
        yield build
        yield GaugeMetricFamily("ottla_release_level", "Highest level that this node's release knows", NEWEST)
        yield GaugeMetricFamily("ottla_cluster_level", "Level that the cluster uses", level_to_use(view.image))
