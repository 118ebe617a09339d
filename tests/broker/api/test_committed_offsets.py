"""Many committed offsets are fetched in steps, and other tasks run in between."""

import asyncio

from ottla.broker.api.groups import STEP, fetch_in_steps
from ottla.broker.coordinator.group.offsets import OffsetMetadataManager, fetch
from ottla.broker.coordinator.group.records import CommittedOffset, GroupRecord, OffsetCommitKey
from ottla.log.model import Offset, ProducerEpoch, ProducerId, TopicId
from ottla.protocol.committed_offsets import FetchedOffset, OffsetFetchRequest, OffsetFetchResponse, OffsetPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.groups import GroupResponse

TOPICS = ("b", "a")
COUNT = STEP + 1


class Shard:
    """Returns the topics of a group, and notes for each question its size and the turn of the loop in which it came."""

    def __init__(self, last_error: ErrorCode = ErrorCode.NONE) -> None:
        self.offsets = OffsetMetadataManager()
        for topic in TOPICS:
            for number in reversed(range(COUNT)):
                value = CommittedOffset(Offset(number), None, "", 0)
                self.offsets.replay(GroupRecord(OffsetCommitKey("g", topic, number), value))
        self.last_error = last_error
        self.turn = 0
        self.asked: list[tuple[int, int]] = []

    async def handle(self, request: OffsetFetchRequest) -> GroupResponse:
        assert request.partitions is not None
        self.asked.append((self.turn, len(request.partitions)))
        if len(self.asked) == 2 and self.last_error is not ErrorCode.NONE:
            return OffsetFetchResponse(self.last_error)
        held = self.offsets.of("g")
        found = [(each, held.get((each.topic, each.partition))) for each in request.partitions]
        return OffsetFetchResponse(
            ErrorCode.NONE,
            tuple(FetchedOffset(each.topic, each.partition, value and value.offset) for each, value in found),
        )

    async def fetch(self, partitions: tuple[OffsetPartition, ...] | None) -> OffsetFetchResponse:
        async def other() -> None:
            while True:
                self.turn += 1
                await asyncio.sleep(0)

        others = asyncio.create_task(other())
        response = await fetch_in_steps(OffsetFetchRequest("g", partitions), self.offsets, self.handle)
        others.cancel()
        assert isinstance(response, OffsetFetchResponse)
        return response


async def test_all_offsets_come_in_order_and_in_steps() -> None:
    shard = Shard()
    response = await shard.fetch(None)
    expected = [(topic, number, number) for topic in sorted(TOPICS) for number in range(COUNT)]
    assert [(each.topic, each.partition, each.offset) for each in response.partitions] == expected
    turns, sizes = zip(*shard.asked, strict=True)
    assert sizes == (STEP, STEP, 2)
    assert len(set(turns)) == len(turns)


async def test_named_partitions_come_as_they_were_named_even_without_an_offset() -> None:
    wanted = tuple(OffsetPartition("a", number) for number in range(COUNT + 5, 0, -1))
    response = await Shard().fetch(wanted)
    assert [each.partition for each in response.partitions] == [each.partition for each in wanted]
    assert [each.offset for each in response.partitions[:8]] == [None] * 6 + [COUNT - 1, COUNT - 2]


async def test_an_error_in_a_later_step_is_the_response() -> None:
    response = await Shard(ErrorCode.NOT_COORDINATOR).fetch(None)
    assert (response.error, response.partitions) == (ErrorCode.NOT_COORDINATOR, ())


async def test_an_offset_that_only_waits_for_its_transaction_is_among_them() -> None:
    shard = Shard()
    value, producer = CommittedOffset(Offset(5), None, "", 0), (ProducerId(1), ProducerEpoch(0))
    shard.offsets.replay(GroupRecord(OffsetCommitKey("g", "c", 0), value, producer))

    async def handle(request: OffsetFetchRequest) -> GroupResponse:
        return OffsetFetchResponse(ErrorCode.NONE, fetch(shard.offsets, request, lambda topic: (TopicId(topic), COUNT)))

    response = await fetch_in_steps(OffsetFetchRequest("g", None, with_pending=True), shard.offsets, handle)
    assert isinstance(response, OffsetFetchResponse)
    assert len(response.partitions) == len(TOPICS) * COUNT + 1
    assert response.partitions[-1] == FetchedOffset("c", 0, pending=Offset(5))
