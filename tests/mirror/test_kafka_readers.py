"""librdkafka reads at the end of a mirrored log, where the source's markers have become empty batches."""

import asyncio
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition

from ottla.client import connect
from ottla.client.testing import cluster
from ottla.log.batch.rebuilding import empty_batches
from ottla.mirror.destination import Destination, LogAppend
from tests.helpers.polling import wait_until

pytestmark = pytest.mark.slow


def test_a_reader_at_the_end_gets_no_error_for_empty_batches():
    def is_at(consumer, offset):
        event = consumer.poll(0.05)
        assert event is None or event.error().code() == KafkaError._PARTITION_EOF, event.error()
        return event is not None and event.offset() == offset

    async def story(servers, consumer):
        async with connect(servers) as client:
            await client.admin.create_topic("t", 1, config={"mirror.writer": "main"})
            await (destination := Destination(client)).refresh()
            consumer.assign([TopicPartition("t", 0, 0)])
            for end in range(15):
                append = LogAppend(destination.partitions("t")["t", 0], end, 0, [*empty_batches(end, end + 1)])
                await destination.write("main", append)
                await asyncio.to_thread(wait_until, lambda end=end: is_at(consumer, end + 1))

    with cluster(kafka=True) as servers:
        config = {"group.id": "g", "enable.partition.eof": True, "fetch.wait.max.ms": 10}
        with closing(Consumer(config | {"bootstrap.servers": servers.kafka_servers[0]})) as consumer:
            asyncio.run(story(servers, consumer))
