"""A consumer that fetches in a session, and the node that serves it."""

import asyncio
from datetime import timedelta
from types import SimpleNamespace
from uuid import UUID

from ottla.broker.api.fetch import LongPolls
from ottla.broker.kafka.apis import fetch as kafka_fetch
from ottla.broker.kafka.codec.frames import read_header
from ottla.broker.kafka.request_context import BrokerView, KafkaClient
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.metrics.request_timing import RequestTiming
from ottla.broker.security.quotas import QuotaManager
from ottla.log.environment.file_region import content_bytes
from ottla.protocol.primitives import topic_id_bytes, topic_id_of

from ..small_quorum import A, OneBroker, SmallQuorum, a_batch, consumer_reads
from .kio_bytes import frame_of, inner, read_response, request_class, split_header

TOPIC = topic_id_of(bytes(range(16)))
WAIT = timedelta(seconds=30)


class Node:
    """A broker that leads the partitions of the topic "t" alone."""

    async def start(self, partitions, memory_bytes=256 << 20):
        self.quorum = SmallQuorum(A, flush="os")
        self.quorum.create("t", TOPIC, A, partitions=partitions)
        self.broker = OneBroker(self.quorum)
        await self.broker.start()
        manager = self.broker.manager
        self.reads, self.polls = consumer_reads(manager, memory_bytes), LongPolls()
        api = SimpleNamespace(reads=self.reads, meter=QuotaManager(), now_s=manager.clock.monotonic)
        self.view = BrokerView(api, A, lambda: manager.image, lambda: A)
        return self

    def append(self, partition, size=1, topic=TOPIC):
        self.broker.replica(topic, partition).append(memoryview(a_batch(b"v" * size)), need_all=True)

    def cached(self):
        return [value for _, _, value in self.reads.sessions.gauges()]


def request(positions, version=16, forgotten=(), **more):
    schema = request_class(ApiKey.FETCH, version)
    name = {"topic_id": UUID(bytes=topic_id_bytes(TOPIC))} if version >= 13 else {"topic": "t"}
    asked = inner(schema, "topics", "partitions")
    pairs = positions.items() if isinstance(positions, dict) else positions
    partitions = tuple(asked(partition=number, fetch_offset=at, partition_max_bytes=1 << 20) for number, at in pairs)
    fields = {"max_wait": timedelta(0), "min_bytes": 1, "max_bytes": 1 << 22, **more}
    if version >= 7:
        gone = inner(schema, "forgotten_topics_data")(**name, partitions=tuple(forgotten))
        fields["forgotten_topics_data"] = (gone,) if forgotten else ()
    topics = (inner(schema, "topics")(**name, partitions=partitions),) if partitions else ()
    return memoryview(frame_of(schema(topics=topics, **fields)))


class Consumer:
    """One Kafka connection."""

    def __init__(self, node, version=16):
        self.node, self.version, self.caller = node, version, KafkaClient("", "")

    def begin(self, frame):
        """Return a future of the response, or of the error in its place."""
        node, outcome = self.node, asyncio.get_running_loop().create_future()
        timing = RequestTiming(node.reads.metrics.by_request.of("kafka", "fetch"), None, 0.0)
        header, respond = read_header(frame), outcome.set_result
        self.poll = kafka_fetch.begin_fetch(node.view, self.caller, header, frame, node.polls, respond, timing)
        return outcome

    def decode(self, parts, version=None):
        version, data = version or self.version, b"".join(map(content_bytes, parts))
        return read_response(ApiKey.FETCH, version, split_header(ApiKey.FETCH, version, data)[1])

    async def ask(self, positions, version=None, **more):
        try:
            return self.decode(await self.begin(request(positions, version or self.version, **more)), version)
        except asyncio.CancelledError:
            self.poll.forget()  # as a lost connection does
            raise

    def close(self):
        self.node.reads.sessions.remove(self.caller.fetch_session)


def by_partition(response):
    return {each.partition_index: each for topic in response.responses for each in topic.partitions}
