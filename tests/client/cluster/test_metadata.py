"""Metadata never becomes older, admin requests are executed once, and dead nodes are skipped."""

import asyncio
import itertools
from contextlib import AsyncExitStack
from typing import Any

import pytest
from msgspec.structs import replace

import ottla.client
import ottla.client.cluster.metadata as cluster_module
from ottla.cli.sdk import advise
from ottla.client.client import connect
from ottla.client.cluster.connect_options import parse_servers
from ottla.client.errors import ConfigError, ConnectFailed, RequestFailed, TopicExists, TopicNotFound
from ottla.client.testing import cluster as cluster_of_nodes
from ottla.protocol.addresses import Address
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import MetadataRequest
from tests.client.fake_broker import FakeCluster
from tests.helpers.nobody import NOBODY


async def test_metadata_never_regresses() -> None:
    """One node is behind. The client asks for at least the index that it has seen, and ignores older answers."""
    async with FakeCluster(2) as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        cluster.nodes[1].stale = cluster.nodes[1].view(MetadataRequest(("t",)))
        await client.admin.create_topic("u")
        assert client.cluster.metadata_index == cluster.index
        cluster.move("t", 0, 2)
        for _ in range(5):
            await client.cluster.refresh(("t", "u"))
            topic = client.cluster.known_topic("u")
            assert topic is not None
            assert topic.error is ErrorCode.NONE
        asked = cluster.metadata_indexes_asked
        assert asked == sorted(asked)
        assert asked[-1] > 0
        topic = await client.cluster.topic("t")
        assert topic.topic_id is not None
        assert client.cluster.leader(topic.topic_id, 0) == (2, 1)


@pytest.mark.parametrize("cut_off", [1, 2])
async def test_a_node_without_a_quorum_leader_is_not_asked_again(cut_off) -> None:
    async with FakeCluster(2) as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        topic = await client.cluster.topic("t")
        for number in cluster.nodes:
            await client.cluster.connection(number, "main")
        node = cluster.nodes[cut_off]
        node.stale = replace(node.view(MetadataRequest(("t",))), quorum_leader=None)
        cluster.move("t", 0, 2)
        client.cluster.suspect(3 - cut_off)  # so that the first refresh asks the stale node
        await client.cluster.refresh()
        assert client.cluster.leader(topic.topic_id, 0).broker == 1
        await client.cluster.refresh()
        assert client.cluster.leader(topic.topic_id, 0).broker == 2


async def test_a_node_without_a_quorum_leader_lists_topics_only_once() -> None:
    async with FakeCluster(2) as cluster, connect(cluster.servers) as client:
        await client.cluster.refresh()
        for number in cluster.nodes:
            await client.cluster.connection(number, "main")
        cluster.nodes[1].stale = replace(cluster.nodes[1].view(MetadataRequest(None)), quorum_leader=None)
        cluster.create("t")
        client.cluster.suspect(2)
        assert not await client.admin.list_topics()
        assert [each.name for each in await client.admin.list_topics()] == ["t"]


async def test_of_suspected_nodes_the_latest_is_asked_last() -> None:
    async with FakeCluster(3) as cluster, connect(cluster.servers) as client:
        await client.cluster.refresh()
        for broker in client.cluster.brokers.values():  # a connection that opens later would end a suspicion
            await client.cluster._streams.connect(Address(broker.host, broker.port), "main")
        for order in itertools.permutations(cluster.nodes):
            for number in order:
                client.cluster.suspect(number)
            await client.cluster.refresh()
            assert client.cluster.latest.node_id == order[0]


async def test_another_cluster_at_a_known_address_is_not_believed() -> None:
    async with FakeCluster(2) as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        await client.cluster.topic("t")
        for node in cluster.nodes.values():
            node.stale = replace(node.view(MetadataRequest(())), cluster_id="other", metadata_index=1_000)
            for _ in range(5):
                if node.number == 1:
                    await client.cluster.refresh(("t",))
                else:
                    with pytest.raises(ConnectFailed, match=r"another cluster answers there \(other\)"):
                        await client.cluster.refresh(("t",))
            assert client.cluster.metadata_index == cluster.index
        assert client.cluster.known_topic("t") is not None


async def test_an_older_leader_never_replaces_a_newer_one() -> None:
    async with FakeCluster(2) as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        topic = await client.cluster.topic("t")
        assert topic.topic_id is not None
        assert client.cluster.hint(topic.topic_id, 0, 2, 5)  # type: ignore[arg-type]
        assert not client.cluster.hint(topic.topic_id, 0, 1, 4)  # type: ignore[arg-type]
        assert not client.cluster.hint(topic.topic_id, 0, 99, 6)  # type: ignore[arg-type]
        await client.cluster.refresh()
        assert client.cluster.leader(topic.topic_id, 0) == (2, 5)


async def test_refreshes_at_the_same_time_are_one() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        await client.cluster.topic("t")
        before = len(cluster.requests)
        await asyncio.gather(*(client.cluster.refresh() for _ in range(20)))
        assert len(cluster.requests) == before + 1


async def test_clients_that_all_name_one_node_spread_over_the_others() -> None:
    async with FakeCluster(3) as cluster, AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connect(cluster.servers[0])) for _ in range(60)]
        await asyncio.gather(*(client.cluster._moving for client in clients if client.cluster._moving is not None))
        for client in clients:
            await client.cluster.refresh()  # over the stream that it has
        nodes = [Address("127.0.0.1", node.port) for node in cluster.nodes.values()]
        counts = [sum(client.cluster._streams.is_open(node) for client in clients) for node in nodes]
        assert sum(counts) == 60
        assert min(counts) >= 4


async def test_a_node_that_has_too_many_connections_reports_it() -> None:
    async with cluster_of_nodes(connections_max=1) as running, connect(running.servers):
        with pytest.raises(ConnectFailed, match=r"serves connections\.max connections already"):
            await connect(running.servers).__aenter__()


async def test_many_lookups_at_once_ask_for_each_topic_once() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        names = [f"t{number}" for number in range(30)]
        for name in names:
            cluster.create(name)
        before = len(cluster.requests)
        for some in (names[:10], names[10:]):
            await asyncio.gather(*(client.cluster.topic(name) for name in some))
        asked = [name for request in cluster.requests[before:] for name in request.topics or ()]  # type: ignore[union-attr]
        assert sorted(asked) == sorted(names)


async def test_a_refresh_after_a_change_does_not_share_a_response_from_before() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        before = asyncio.create_task(client.cluster.refresh(("t",)))
        for _ in range(2):
            await asyncio.sleep(0)  # it writes its request
        assert not before.done()
        client.cluster.saw_index(cluster.index)
        await client.cluster.refresh(("t",))
        await before
        assert cluster.metadata_indexes_asked[-1] == cluster.index


@pytest.mark.parametrize("name", ["t" * 1025, "\ud800"], ids=["long", "half a character"])
async def test_what_no_node_would_take_for_a_topic_is_refused_at_once(name: str) -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client, client.producer() as producer:
        works = [client.consumer(name).start, client.consumer(name, group="g").start, lambda: producer.send(name, b"")]
        works += [lambda: client.admin.create_topic(name), lambda: client.admin.describe_topic(name)]
        for work in works:
            with pytest.raises(RequestFailed) as refused:
                await asyncio.wait_for(work(), 8)
            assert refused.value.error is ErrorCode.INVALID_TOPIC_EXCEPTION


async def test_dead_nodes_are_passed_by() -> None:
    async with FakeCluster(3) as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        for number in (1, 2):
            await cluster.nodes[number].stop()
            await asyncio.wait_for(client.cluster.refresh(("t",)), 5)


async def test_a_silent_node_is_not_waited_for_long(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node lost its power. Its stream is still open, and nothing reports the loss."""
    monkeypatch.setattr(cluster_module, "REQUEST_TIMEOUT_S", 0.05)
    async with FakeCluster(2) as cluster, connect(cluster.servers) as client:
        await client.admin.create_topic("before")
        for silent in cluster.nodes.values():
            silent.frozen = True
            async with asyncio.timeout(10):  # a request has 30 s
                await client.admin.list_topics()
            silent.frozen = False


async def test_topics_are_made_described_and_deleted() -> None:
    async with FakeCluster(2) as cluster, connect(cluster.servers) as client:
        made = await client.admin.create_topic("t", partitions=2, config={"retention.ms": 5, "x": True})
        assert (made.name, len(made.partitions), made.configs) == ("t", 2, {"retention.ms": "5", "x": "true"})
        with pytest.raises(TopicExists):
            await client.admin.create_topic("t")
        async with client.producer() as producer:
            await producer.send("t", b"v", partition=1)
        described = await client.admin.describe_topic("t")
        ends = [(partition.start_offset, partition.end_offset, partition.problem) for partition in described.partitions]
        assert ends == [(0, 0, None), (0, 1, None)]
        nodes = (await client.admin.describe_cluster()).nodes
        assert [node.details is not None and node.details.node_id for node in nodes] == [1, 2]
        await client.admin.delete_topic("t")
        assert await client.admin.list_topics() == ()
        for attempt in (client.admin.delete_topic("t"), client.admin.describe_topic("t")):
            with pytest.raises(TopicNotFound):
                await attempt


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a:1, b:2", [("a", 1), ("b", 2)]),
        ("a", [("a", 7080)]),
        ("[::1]:9", [("::1", 9)]),
        ("[::1]", [("::1", 7080)]),
        ("::1", [("::1", 7080)]),
    ],
)
def test_servers(text: str, expected: list[tuple[str, int]]) -> None:
    assert list(parse_servers(text)) == [Address(*pair) for pair in expected]


WRONG_SERVERS: list[Any] = [
    "",
    "a:b",
    "a:0",
    "a:70000",
    ":1",
    ",",
    "a/b:1",
    "me@a:1",
    "a b:1",
    5,
    None,
    b"a:1",
    [5],
    [],
]


@pytest.mark.parametrize("text", WRONG_SERVERS)
def test_servers_that_are_none(text: Any) -> None:
    with pytest.raises(ConfigError):
        ottla.client.connect(text)


@pytest.mark.parametrize("url", ["http://127.0.0.1:7480", "https://127.0.0.1:7480/v1"])
def test_a_web_address_gets_an_error_that_explains_it(url: str) -> None:
    with pytest.raises(ConfigError) as raised:
        ottla.client.connect(url)
    assert str(raised.value).endswith(f"Leave {url.partition(':')[0]}:// out: 127.0.0.1:7480")


def test_who_does_not_reach_the_cluster_gets_advice_for_where_they_are() -> None:
    error = ConnectFailed([(NOBODY, "connection refused")])
    assert "HOST:PORT" in error.hint
    assert "--" not in error.hint
    assert "--servers HOST:PORT" in (advise(error, NOBODY) or "")


def test_every_public_name_is_there() -> None:
    for name in ottla.client.__all__:
        assert getattr(ottla.client, name) is not None
    with pytest.raises(AttributeError):
        ottla.client.nothing  # noqa: B018
