"""Refuses new partitions for which this node has no files.

A node knows only its own limit. Replicas are spread evenly, so with equal limits this protects the others as well. A
node that gets too many replicas nevertheless leaves the last ones closed; see concurrency/file_budget.py.
"""

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.commands import Body, Command
from ottla.raft.metadata.events import PartitionsAdded, TopicCreated
from ottla.raft.metadata.image import Partition
from ottla.raft.metadata.replica_index import ReplicaIndex
from ottla.raft.metadata.state_machine import decide

from ..concurrency.file_budget import HINT, FileBudget
from ..replication.replica_manager import ReplicaManager


def check_replica_limit(manager: ReplicaManager, files: FileBudget, body: Body, partitions: int) -> None:
    """Raise Refused if a command that adds at most so many partitions would give this node too many replicas."""
    if partitions <= files.free_replicas(manager.assigned_replicas):
        return
    image, local = manager.image, manager.local
    index = ReplicaIndex(image.topics)
    added: list[Partition] = []
    for event in decide(image, image.index + 1, Command(manager.clock.now_ms(), None, body), index).events:
        if isinstance(event, TopicCreated | PartitionsAdded):
            added += event.topic.partitions if isinstance(event, TopicCreated) else event.partitions
    count, free = sum(local in each.replicas for each in added), files.free_replicas(index.load.replicas[local])
    if count > free:
        files.note_refusal("topic")
        why = f"node {local} would get {count} more replicas, but its limit of {files.limit} open files allows {free}"
        raise ApiError(ErrorCode.POLICY_VIOLATION, f"{why}. {HINT}.")
