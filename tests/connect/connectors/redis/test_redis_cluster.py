"""The source and the sink with a Redis Cluster of two shards."""

import pytest

from ottla.client import ConfigError
from ottla.connect import Batch, Record
from ottla.connect.settings import configured
from ottla.connect.tasks.sink.transformed import SinkTransforms
from ottla.connect.testing import check_sink, read_source
from tests.client.time_limit import limited
from tests.connect.driven import Driven
from tests.connect.servers import redis_cluster

pytest.importorskip("redis")

from redis import RedisCluster

from ottla.connect.connectors.redis import RedisSink, RedisSource

pytestmark = pytest.mark.real_system

URL = "${env:REDIS_URL}"


@pytest.fixture(scope="module")
def urls():
    with redis_cluster() as found:
        yield found


@pytest.fixture
def cluster(urls, monkeypatch):
    monkeypatch.setenv("REDIS_URL", urls[0])
    with RedisCluster.from_url(urls[0]) as client:
        yield client
        client.flushall()


@limited
@pytest.mark.parametrize("stream", ["{topic}-{partition}", "{topic}-{{partition}}"])
async def test_a_killed_sink_loses_and_repeats_nothing_in_any_shard(cluster, stream):
    names = [stream.replace("{partition}", str(number)).replace("{topic}", "copy") for number in range(4)]

    assert len({cluster.get_node_from_key(name).port for name in names}) == 2

    async def read():
        found = [[fields[b"value"] for _, fields in cluster.xrange(name)] for name in names]
        cluster.flushall()
        return found

    records = [Record("copy", str(number), partition=number % 4) for number in range(8)]
    found = await check_sink(lambda: configured(RedisSink, {"url": URL, "stream": stream}), records, read, every=40)
    assert found == [[b"%d" % number, b"%d" % (number + 4)] for number in range(4)]


@limited
async def test_a_source_reads_the_streams_of_all_shards(cluster):
    streams = ["a", "b"]
    assert len({cluster.get_node_from_key(name).port for name in streams}) == 2
    for name in streams:
        cluster.xadd(name, {"text": name})
    found = await read_source(configured(RedisSource, {"url": URL, "streams": streams, "value": "text"}))
    assert sorted(found) == [("a", None, b"a"), ("b", None, b"b")]


@limited
async def test_a_route_to_another_slot_is_refused_with_its_remedy(cluster):
    read = Batch([Record("a", b"v", partition=0, offset=0)])
    for stream, is_refused in (("{topic}-{partition}", True), ("{topic}-{{partition}}", False)):
        sink = Driven(configured(RedisSink, {"url": URL, "stream": stream}))
        await sink.open()
        routed = SinkTransforms(sink.sink, lambda record: Record("b", record.value)).apply(read)
        if is_refused:
            with pytest.raises(ConfigError, match="one hash tag"):
                await sink.write(routed)
        else:
            await sink.write(routed)
        await sink.close()
    assert (cluster.xlen("b-0"), cluster.xlen("b-{0}")) == (0, 1)
