"""The settings of level 2 on real nodes, through any of them."""

from collections.abc import Iterator

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

from ..compatibility.stored import codecs_of

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3, kafka=True) as running:
        yield running


def test_every_node_takes_them_and_records_rest_in_the_topics_codec(servers: LocalCluster) -> None:
    for number, server in enumerate(servers):
        topic = f"made-by-{number}"
        with sync.connect([server]) as client:
            client.admin.create_topic(topic, partitions=1, config={"compression.type": "lz4", "preallocate": "false"})
            client.admin.alter_topic_config(topic, {"compression.type": "zstd"})
            with client.producer(acks="all", compression="gzip") as producer:
                sent = [b"%d" % n * 9_000 for n in range(5)]
                for value in sent:
                    producer.send(topic, value)
            with client.consumer(topic, start="earliest", group=None) as consumer:
                assert [next(consumer).value for _ in sent] == sent
        assert codecs_of(",".join(servers.kafka_servers), topic, 1) == {"zstd"}
