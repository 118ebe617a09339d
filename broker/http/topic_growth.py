"""Refuses more partitions for a topic whose keys must each stay in one partition.

The partition of a key depends on the number of partitions. Compaction and ordered queues work within one partition, so
after a growth a tombstone would not reach the key's old value, and a job would not wait for the key's earlier jobs.

The metadata knows neither the offsets of partitions nor the topics of groups. So the node that got the request asks the
leaders and the coordinators, with its own client.
"""

import asyncio
from collections.abc import Sequence
from functools import partial

from ottla.client.administration.group_requests import check_response, send_to_coordinator
from ottla.client.client import Client
from ottla.client.consume.offsets import list_offsets_of
from ottla.client.errors import OttlaError
from ottla.common.tasks import bounded_gather
from ottla.log.model import BrokerId, Offset, TopicIdPartition
from ottla.protocol.admin import CreatePartitionsRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import EARLIEST, LATEST, OffsetResult
from ottla.protocol.share_groups import DescribeShareOffsetsRequest, DescribeShareOffsetsResponse
from ottla.raft.metadata.image import MetadataImage, Topic

from ..errors import ApiError
from ..replication.log_configs import topic_settings

ASK_S = 3.0
"""The wait for the leaders, and then for the coordinators. Both together are shorter than an attempt of the SDK."""
GROUPS_AT_ONCE = 16
_ORDERED = "share.key.ordering.enable"


async def checked_ends(
    client: Client, image: MetadataImage, local: BrokerId, topic: Topic, request: CreatePartitionsRequest
) -> tuple[Offset, ...]:
    """Return the end offset of each partition, or nothing if a leader does not respond and the topic may grow anyway.

    Raises ApiError if the topic must not get more partitions, or if that cannot be found out.
    """
    starts, ends = await asyncio.gather(_offsets(client, topic, EARLIEST), _offsets(client, topic, LATEST))
    if request.keys_have_moved or (ends and starts == ends):
        return ends
    policy = topic_settings(image, topic, local)["cleanup.policy"].value
    ordered = [group for group, configs in image.group_configs.items() if configs.get(_ORDERED) == "true"]
    if "compact" in policy:
        refusal = _compacted(topic.name, request.count, policy)
    elif await _is_queue_of(client, topic, ordered):
        refusal = _ordered(topic.name, request.count)
    else:
        return ends
    if not (starts and ends):
        problem = f"{topic.name} can get more partitions only while it is empty, and a leader does not respond"
        raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, problem)
    raise ApiError(ErrorCode.POLICY_VIOLATION, refusal)


async def check_compaction(client: Client, topic: Topic) -> None:
    """Raise ApiError if a topic that is to be compacted still has records from before it got more partitions."""
    if not (starts := await _offsets(client, topic, EARLIEST)):
        raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, f"{topic.name} has grown, and a leader does not respond")
    if any(start < end for start, end in zip(starts, topic.growths[-1], strict=False)):
        raise ApiError(
            ErrorCode.POLICY_VIOLATION,
            f"{topic.name} has records from before it got more partitions. So a key may be in two of them, and "
            "compaction would keep its old value even after a deletion. Copy the topic in the order of its timestamps, "
            f"or first delete these records: ottla topic trim {topic.name} --to @TIME",
        )


async def _offsets(client: Client, topic: Topic, position: str) -> tuple[Offset, ...]:
    """Return an offset of each partition, or nothing if one is unknown."""
    targets = [TopicIdPartition(topic.topic_id, number) for number in range(len(topic.partitions))]
    try:
        async with asyncio.timeout(ASK_S):
            await client.cluster.current_topic(topic.name)
            results = await list_offsets_of(client.cluster, targets, position, timeout_s=ASK_S)
    except OttlaError, TimeoutError:
        return ()
    found = (results[target] for target in targets)
    offsets = tuple(each.offset for each in found if isinstance(each, OffsetResult) and each.offset is not None)
    return offsets if len(offsets) == len(targets) else ()


async def _is_queue_of(client: Client, topic: Topic, groups: Sequence[str]) -> bool:
    """Return whether one of these share groups has progress in the topic. Raises ApiError."""

    async def reads(group: str) -> bool:
        request = DescribeShareOffsetsRequest(group)
        response = await send_to_coordinator(client.cluster, group, request, DescribeShareOffsetsResponse)
        if response.error is not ErrorCode.GROUP_ID_NOT_FOUND:
            check_response(response.error, response.message)
        return any(each.topic == topic.name for each in response.partitions)

    try:
        async with asyncio.timeout(ASK_S):
            return any(await bounded_gather(GROUPS_AT_ONCE, (partial(reads, group) for group in groups)))
    except OttlaError, TimeoutError:
        problem = f"{topic.name} may be an ordered queue, and the coordinator of such a queue does not respond"
        raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, problem) from None


def _compacted(name: str, count: int, policy: str) -> str:
    return (
        f"{name} is compacted and has records. With more partitions, a key would be in two of them, and compaction "
        "would keep its old value even after a deletion. Stop the producers, and copy the topic instead: "
        f"{_copy_commands(name, f'-p {count} -c cleanup.policy={policy}')}"
    )


def _ordered(name: str, count: int) -> str:
    return (
        f"{name} is an ordered queue and has records. With more partitions, a key would be in two of them, and its "
        "jobs would lose their order. Stop the senders. When all groups have finished, empty the topic with "
        f"`ottla topic trim {name} --to end`, and repeat this change. Or copy the topic, with its finished jobs: "
        f"{_copy_commands(name, f'-p {count}')}"
    )


def _copy_commands(name: str, options: str) -> str:
    return (
        f"`ottla topic create {name}-2 {options} && ottla consume {name} --raw -o json "
        f"""| sed 's/"partition": [0-9]*, //' | ottla produce {name}-2 --json --raw`. Then use {name}-2"""
    )
