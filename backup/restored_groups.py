"""Restores the progress of groups: committed offsets, and the state of queues."""

from collections.abc import Mapping
from typing import NamedTuple

from ottla.broker.coordinator.group.coordinator import decode_batches
from ottla.broker.coordinator.group.offsets import OffsetMetadataManager
from ottla.broker.coordinator.group.records import CommittedOffset, OffsetCommitKey
from ottla.broker.coordinator.share.coordinator import ShareCoordinatorContext
from ottla.broker.coordinator.share.shard import ShareCoordinatorShard, StateRecord, encode_record
from ottla.client.administration.group_requests import check_response, send_to_coordinator
from ottla.client.client import Client
from ottla.client.errors import OttlaError
from ottla.log.batch.markers import Marker
from ottla.log.model import ProducerEpoch, TopicId
from ottla.protocol.backups import QueueRestored, RestoreQueueRequest
from ottla.protocol.committed_offsets import CommitPartition, OffsetCommitRequest, OffsetCommitResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import OpenQueueRequest, OpenQueueResponse
from ottla.protocol.message import PIECE, pieces
from ottla.protocol.offsets import EARLIEST
from ottla.protocol.primitives import Malformed

from .contents import OFFSETS, QUEUES, Backup, BackupDamaged
from .locations import BackupLocation, read_stored
from .nodes import Nodes


class BackedUpGroups(NamedTuple):
    """The progress of all groups in a backup.

    ``offsets`` has committed offsets by group, topic and partition. ``queues`` has encoded ShareSnapshot values by
    group, topic id and partition.
    """

    offsets: dict[str, dict[tuple[str, int], CommittedOffset]]
    queues: dict[tuple[str, TopicId, int], bytes]


async def read_progress(location: BackupLocation, backup: Backup) -> BackedUpGroups:
    """Read the committed offsets and queue states of all groups from a backup. Raises BackupDamaged."""
    offsets, queues = OffsetMetadataManager(), dict[tuple[str, TopicId, int], bytes]()
    try:
        for data in await _logs(location, backup, OFFSETS):
            for record, _ in decode_batches(data)[0]:
                if isinstance(record, Marker):
                    offsets.end_transaction(record)
                elif isinstance(record.key, OffsetCommitKey):
                    offsets.replay(record)
        for producer in backup.ending:
            offsets.end_transaction(Marker(producer, ProducerEpoch(0), commits=True, coordinator_epoch=0))
        for data in await _logs(location, backup, QUEUES):
            shard = ShareCoordinatorShard()
            for stored, written_ms in ShareCoordinatorContext.decode(data)[0]:
                shard.replay(stored, written_ms)
            for key, state in shard.states.items():
                value = encode_record(StateRecord(key, state.snapshot(backup.made_ms)))[1]
                assert value is not None
                queues[key] = value
    except Malformed as error:
        raise BackupDamaged(f"the progress of groups cannot be read: {error}.") from error
    groups = [*offsets.groups(), *filter(offsets.has_dormant, offsets.inactive)]
    return BackedUpGroups({group: dict(offsets.resumable(group)) for group in groups}, queues)


async def _logs(location: BackupLocation, backup: Backup, name: str) -> list[bytes]:
    logs = [log for topic in backup.topics if topic.name == name for log in topic.logs]
    return [b"".join([await read_stored(location, part) for part in log.parts]) for log in logs]


async def restore_offsets(
    client: Client, progress: BackedUpGroups, names: Mapping[tuple[str, TopicId], str], prefix: str
) -> set[str]:
    """Commit the groups' offsets in the restored topics. ``names`` maps each topic's old name and id to its new name.

    ``prefix`` is prepended to each group id. Returns the original ids. Raises OttlaError if a group has members.
    """
    groups = set()
    new_names: dict[tuple[str, TopicId | None], str] = {}
    for (topic, topic_id), new in names.items():
        new_names[topic, topic_id] = new
        new_names.setdefault((topic, None), new)  # an offset without an id counts for the topic that has its name
    for group, committed in sorted(progress.offsets.items()):
        partitions = [
            CommitPartition(name, partition, value.offset, metadata=value.metadata)
            for (topic, partition), value in sorted(committed.items())
            if value.offset >= 0  # a Kafka client has reset the others, which is the same as no offset
            if (name := new_names.get((topic, value.topic_id))) is not None
        ]
        for some in pieces(partitions, PIECE):
            request = OffsetCommitRequest(prefix + group, None, "", some)
            response = await send_to_coordinator(client.cluster, prefix + group, request, OffsetCommitResponse)
            if response.error is ErrorCode.UNKNOWN_MEMBER_ID:
                raise OttlaError(
                    f"{prefix + group} has members, so its offsets cannot be restored.",
                    code="OTTLA-NON-EMPTY-GROUP",
                    hint="Stop them, and run the command again: it resumes from here.",
                )
            check_response(response.error, response.message)
            for result in response.partitions:
                check_response(result.error, f"{result.topic}-{result.partition}: {result.error.name}")
        if partitions:
            groups.add(group)
    return groups


async def restore_queues(
    client: Client, nodes: Nodes, progress: BackedUpGroups, topics: Mapping[TopicId, tuple[str, TopicId]], prefix: str
) -> set[str]:
    """Write the state of the queues on restored topics. ``topics`` maps each old topic id to the new name and id.

    ``prefix`` is prepended to each group id. Returns the original ids of the restored groups. Raises OttlaError.
    """
    groups, opened = set(), set[tuple[str, str]]()
    for (old, topic_id, partition), value in sorted(progress.queues.items()):
        if topic_id not in topics:
            continue
        group, (name, new_id) = prefix + old, topics[topic_id]
        if (group, name) not in opened:
            request = OpenQueueRequest(group, (name,), EARLIEST)
            response = await send_to_coordinator(client.cluster, group, request, OpenQueueResponse)
            check_response(response.error, response.message)
            opened.add((group, name))
        await nodes.send_to_any(RestoreQueueRequest(group, new_id, partition, value), QueueRestored)
        groups.add(old)
    return groups
