"""A mirror writes the offsets of groups and the progress of queues, until a promotion fences it."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from ottla.broker.coordinator.share.coordinator import STATE_TOPIC
from ottla.client.administration.group_requests import send_to_coordinator
from ottla.client.errors import RequestFailed
from ottla.protocol.backups import QueueRestored
from ottla.protocol.committed_offsets import CommitPartition, OffsetCommitResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirrors import (
    STATE_PREFIX,
    MirrorOffsetsRequest,
    MirrorQueueRequest,
    QueueProgress,
    ReadQueuesRequest,
)
from ottla.protocol.share_groups import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse

from .mirrored import FENCING, WRITER, Mirrored, batch, run_mirrored

pytestmark = pytest.mark.slow


async def commit(t: Mirrored, writer: str, offset: int, topic: str = "t") -> ErrorCode:
    request = MirrorOffsetsRequest("g", None, "", (CommitPartition(topic, 0, offset),), writer=writer)
    return (await send_to_coordinator(t.client.cluster, "g", request, OffsetCommitResponse)).error


async def replace_queue(t: Mirrored, group: str, progress: QueueProgress, writer: str = WRITER) -> ErrorCode:
    while True:
        try:
            await send_to_coordinator(
                t.client.cluster, group, MirrorQueueRequest(writer, group, (progress,)), QueueRestored
            )
        except RequestFailed as refused:
            if not refused.error.retriable:
                return refused.error
            await asyncio.sleep(0.1)
        else:
            return ErrorCode.NONE


async def queues(t: Mirrored) -> dict[str, QueueProgress]:
    """Return the progress of each group, once all shards are loaded."""
    while True:
        responses = [await t.ask_node(node, ReadQueuesRequest()) for node in t.image.brokers]
        shards = sorted(shard for response in responses for shard in response.shards)
        if shards == list(range(len(t.image.topics[STATE_TOPIC].partitions))):
            return {each.group_id: each for response in responses for each in response.progress}
        await asyncio.sleep(0.1)


async def finish(t: Mirrored, group: str, count: int, *, but: int | None = None) -> list[int]:
    offsets = []
    async with t.client.queue("t", group=group) as queue:
        for _ in range(count):
            job = await queue.take()
            offsets.append(job.offset)
            await (job.retry(delay_s=3_600) if job.offset == but else job.ack())
    return offsets


def test_only_the_present_writer_commits_offsets() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(5))
        await t.client.admin.create_topic("plain")
        assert await commit(t, WRITER, 2) is ErrorCode.NONE
        assert await commit(t, "", 2, "plain") is ErrorCode.POLICY_VIOLATION
        await t.set_origin(5, FENCING)
        assert await commit(t, FENCING, 4) is ErrorCode.NONE
        assert await commit(t, WRITER, 3) is ErrorCode.POLICY_VIOLATION
        async with t.client.consumer("t", group="g") as consumer:
            assert (await anext(aiter(consumer))).offset == 4
            assert await commit(t, FENCING, 1) is ErrorCode.UNKNOWN_MEMBER_ID

    run_mirrored(story, brokers=1)


def test_the_progress_of_a_queue_is_copied_exactly_also_backwards_and_into_a_loaded_partition() -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(5))
        await finish(t, "source", 5, but=1)
        await t.write(range(5, 7))
        source = (await queues(t))["source"]
        assert await replace_queue(t, "copy", source) is ErrorCode.NONE
        assert (await queues(t))["copy"] == replace(source, group_id="copy")
        for _ in range(2):
            assert await finish(t, "copy", 2) == [5, 6]
            assert await replace_queue(t, "copy", source) is ErrorCode.NONE
        assert await replace_queue(t, "copy", QueueProgress("copy", t.topic_id, 0, 0)) is ErrorCode.NONE
        assert await finish(t, "copy", 7) == list(range(7))
        await t.restart(t.cluster.stop)
        assert (await queues(t))["source"] == source

    run_mirrored(story)


@pytest.mark.parametrize("case", ["writer", "members", "snapshot"])
def test_a_refused_queue_keeps_its_progress(case: str) -> None:
    async def story(t: Mirrored) -> None:
        await t.write(range(5))
        progress = QueueProgress("q", t.topic_id, 0, 3)
        assert await replace_queue(t, "q", progress) is ErrorCode.NONE
        earlier = replace(progress, start_offset=1)
        if case == "writer":
            assert await replace_queue(t, "q", earlier, "another") is ErrorCode.POLICY_VIOLATION
        elif case == "snapshot":
            assert await replace_queue(t, "q", replace(earlier, snapshot=b"\0")) is ErrorCode.INVALID_REQUEST
        else:
            join = ShareGroupHeartbeatRequest("q", "member", 0, subscribed_topic_names=("t",))
            await send_to_coordinator(t.client.cluster, "q", join, ShareGroupHeartbeatResponse)
            assert await replace_queue(t, "q", earlier) is ErrorCode.NON_EMPTY_GROUP
        assert (await queues(t))["q"].start_offset == 3

    run_mirrored(story, brokers=1)


def test_the_leader_of_a_state_topic_reports_the_age_of_the_last_cut() -> None:
    topic = STATE_PREFIX + WRITER

    def lags(t: Mirrored) -> list[tuple[dict[str, str], Any]]:
        collectors = (each.node.components.mirror_lag for each in t.cluster.members.values())
        return [
            (each.labels, each.value) for node in collectors for family in node.collect() for each in family.samples
        ]

    async def story(t: Mirrored) -> None:
        await t.client.admin.create_topic(topic, partitions=2, config={"mirror.writer": WRITER})
        await t.append(0, topic=topic)
        assert lags(t) == []
        await t.append(0, batch(0, b"no cut yet", time_ms=-1), topic=topic)
        assert lags(t) == []
        cut_ms = t.client.cluster.clock.now_ms() - 7_000
        await t.append(1, batch(1, b"cut", time_ms=cut_ms), topic=topic)
        for _ in range(2):
            lag_s = (t.client.cluster.clock.now_ms() - cut_ms) / 1000
            assert lags(t) == [({"mirror": WRITER}, pytest.approx(lag_s, abs=0.01))]
            await asyncio.sleep(3)
        await t.client.admin.delete_topic(topic)
        await t.cluster.until(
            lambda: not any(m.node.components.manager.mirror_states for m in t.cluster.members.values()), "gone"
        )

    run_mirrored(story)
