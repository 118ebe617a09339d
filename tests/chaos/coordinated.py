"""The partition whose leader coordinates a workload: its group, or a process of it with transactions."""

from collections.abc import Callable, Sequence

from ottla.broker.coordinator.group.decision import INTERNAL_TOPIC
from ottla.broker.coordinator.runtime import partition_of
from ottla.broker.coordinator.transaction.coordinator import TRANSACTION_TOPIC

from .group.messages import GROUP


def transactional_id_of(process: int) -> str:
    """Return the transactional id that belongs to the client with that number."""
    return f"process-{process}"


def coordinated[T](partitions_of: Callable[[str], Sequence[T] | None]) -> T | None:
    """``partitions_of`` returns a topic's partitions, or None if there is no such topic."""
    for topic, name in ((INTERNAL_TOPIC, GROUP), (TRANSACTION_TOPIC, transactional_id_of(0))):
        if partitions := partitions_of(topic):
            return partitions[partition_of(name, len(partitions))]
    return None
