"""A fake link from a follower to its leader."""

import asyncio
import math
from collections.abc import Callable, Sequence

import msgspec

from ottla.broker.replication.push_messages import Receipt
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.model import LeaderEpoch, Offset, TopicIdPartition
from ottla.protocol.fetch import FetchPartition, FetchResponse, FetchResult, ReplicaFetchRequest
from ottla.protocol.frames import (
    UNSYNCED,
    BadFrame,
    PartitionNumbers,
    ResponseFrame,
    ShortPosition,
    ShortResponse,
    decode_short_request,
    decode_short_response,
    encode_short_request,
    encode_short_response,
)


class FakeLink:
    """A link that shows requests in the short form as if they were in the long one."""

    def __init__(self) -> None:
        self.sent: asyncio.Queue[ReplicaFetchRequest] = asyncio.Queue()
        self.receipts: asyncio.Queue[Receipt] = asyncio.Queue()
        self.sent_short = 0
        self.acknowledged: dict[int, int] = {}  # by the number of the partition
        self.closed = False
        self.on_response: Callable[[ResponseFrame | ShortResponse], None] | None = None
        self.on_end: Callable[[str], None] | None = None
        self.numbers = PartitionNumbers()
        self.known: dict[TopicIdPartition, FetchPartition] = {}

    def send(self, request: ReplicaFetchRequest) -> None:
        for forgotten in request.forgotten:
            self.numbers.forget(TopicIdPartition(*forgotten))
        for asked in request.changed:
            key = TopicIdPartition(asked.topic_id, asked.partition)
            self.acknowledged[self.numbers.name(key)] = asked.fetch_offset
            self.known[key] = asked
        self.sent.put_nowait(request)

    def send_short(self, positions: Sequence[ShortPosition]) -> None:
        self.sent_short += 1
        asked = []
        for number, offset in decode_short_request(encode_short_request(positions)):
            before = next(fetch for key, fetch in self.known.items() if self.numbers.get(key) == number % UNSYNCED)
            asked.append(msgspec.structs.replace(before, fetch_offset=offset))
            if number < UNSYNCED:
                self.acknowledged[number] = offset
        self.sent.put_nowait(ReplicaFetchRequest(0, 0, tuple(asked)))

    def send_synced(self, positions: Sequence[ShortPosition]) -> None:
        self.acknowledged.update(positions)

    def deliver(self, on_response: Callable[..., None], on_end: Callable[[str], None]) -> None:
        self.on_response, self.on_end = on_response, on_end

    def send_receipt(self, receipt: Receipt) -> None:
        self.receipts.put_nowait(receipt)

    def moved_at_s(self) -> float:
        return -math.inf

    def abort(self) -> None:
        self.on_end("aborted")

    async def close(self) -> None:
        self.closed = True

    def handle(self, *results: FetchResult, body: bytes = b"") -> None:
        if any(each.error or each.diverging for each in results):
            self.on_response(ResponseFrame(1, FetchResponse(results), memoryview(body)))
            return
        news = []
        for each in results:
            number = self.numbers.name(TopicIdPartition(each.topic_id, each.partition))
            news.append((number, each.leader_epoch, each.size, each.high_watermark or 0, each.log_start_offset or 0))
        try:
            self.on_response(decode_short_response(encode_short_response(news) + body))
        except BadFrame as error:
            self.on_end(str(error))

    async def next(self) -> ReplicaFetchRequest:
        return await asyncio.wait_for(self.sent.get(), 10)


def named(request: ReplicaFetchRequest) -> dict[str, int]:
    return {asked.topic_id[0]: asked.fetch_offset for asked in request.changed}


def leaders_batch(offset: int, value: bytes = b"v", epoch: int = 0) -> bytes:
    builder = BatchBuilder()
    builder.append(None, value, timestamp_ms=1)
    return builder.build(None, None, None, Offset(offset), LeaderEpoch(epoch), False)
