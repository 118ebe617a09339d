"""Applies the rules of the diagnosis to descriptions that a test has made, or has got from the SDK."""

from collections.abc import Iterable
from typing import Any

from ottla.broker.diagnosis.findings import Finding
from ottla.broker.diagnosis.rules import Observation, diagnose, presented
from ottla.broker.diagnosis.topic_summary import TopicSummary
from ottla.cli.cluster.status import describe_all
from ottla.client.admin import ClusterDescription
from ottla.protocol.metadata import PartitionMetadata, TopicMetadata
from ottla.protocol.problems import Diagnosis
from ottla.raft.metadata.image import Partition, Topic


def _stored(state: PartitionMetadata) -> Partition:
    same = "replicas isr elr last_known_leader leader leader_epoch partition_epoch adding removing pinned move"
    return Partition(**{name: getattr(state, name) for name in same.split()}, has_default_factor=state.gains_replicas)


def observation(
    cluster: ClusterDescription, topics: Iterable[TopicMetadata] = (), defaults: Any = None, now_ms: int = 0, **parts
) -> Observation:
    summary = TopicSummary(defaults or {})
    summary.add(Topic(it.name, it.topic_id, tuple(map(_stored, it.partitions)), it.configs) for it in topics)
    return Observation(cluster, summary, now_ms, cluster.cluster_id, **parts)


def examine(cluster: ClusterDescription, topics: Iterable[TopicMetadata] = (), **more: Any) -> list[Finding]:
    return diagnose(observation(cluster, topics, **more))


def diagnosis_of(cluster: ClusterDescription, topics: Iterable[TopicMetadata] = (), **more: Any) -> Diagnosis:
    seen = observation(cluster, topics, **more)
    return presented(seen, diagnose(seen), lambda *_: True)


def status_of(cluster: ClusterDescription, topics: tuple[TopicMetadata, ...] = ()) -> dict[str, Any]:
    """Return the document of `ottla status`."""
    return describe_all(cluster, topics, diagnosis_of(cluster, topics))
