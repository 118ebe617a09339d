"""A client never sees older metadata than a response has shown it, even on a node that applies changes late."""

import asyncio
import http.client
import itertools
import threading
import uuid
from contextlib import closing
from functools import partial

import pytest

import ottla.client as ottla
from ottla.broker.api import controller_client
from ottla.broker.peers.controller_channel import ControllerChannel
from ottla.cli.main import run
from ottla.client.administration import requests
from ottla.client.administration.configs import alter_group_configs
from ottla.client.cluster.metadata import Cluster
from ottla.client.testing import cluster
from ottla.protocol.admin import CreateTopicRequest, DescribeConfigsRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import MetadataRequest
from ottla.raft.consensus.codec import AppendEntries
from ottla.raft.consensus.transport import RaftTransport
from ottla.streams import App
from ottla.streams.runtime.internal_topics import create_internal_topics
from tests.broker.http.rest.requests import ask

pytestmark = pytest.mark.slow

LAG_S = 0.1


@pytest.fixture(scope="module")
def servers():
    with cluster(nodes=3) as running:
        yield running


@pytest.fixture
async def client(servers):
    async with ottla.connect(servers) as client:
        yield client


async def delay_a_follower(client, monkeypatch):
    """Delay the quorum's entries for one follower, and return its id."""
    follower = 1 if (await client.admin.describe_cluster()).quorum_leader != 1 else 2
    deliver = RaftTransport.deliver

    def delayed(self, node, message):
        if node.id != follower or not isinstance(message, AppendEntries):
            return deliver(self, node, message)
        asyncio.get_running_loop().call_later(LAG_S, deliver, self, node, message)
        return True

    monkeypatch.setattr(RaftTransport, "deliver", delayed)
    return follower


@pytest.fixture
async def lagging(client, monkeypatch):
    return await delay_a_follower(client, monkeypatch)


def prefer(client, server, *, is_preferred):
    def is_avoided(address):
        return (str(address) == server) != is_preferred

    client.cluster._addresses = lambda *given: sorted(Cluster._addresses(client.cluster, *given), key=is_avoided)


@pytest.fixture
def route(servers, lagging):
    """Return a function that makes a client prefer or avoid the lagging node."""

    def route(client, *, to_lagging):
        prefer(client, servers.servers[lagging - 1], is_preferred=to_lagging)

    return route


@pytest.fixture
async def other(servers, route):
    async with ottla.connect(servers) as other:
        route(other, to_lagging=False)
        yield other


@pytest.fixture
def name():
    return f"t{uuid.uuid4().hex}"


async def test_a_node_knows_a_topic_once_it_has_refused_to_create_it(client, other, route, name):
    route(client, to_lagging=True)
    await other.admin.create_topic(name)
    refused, _ = await client.cluster.ask_any(CreateTopicRequest(name))
    assert refused.error is ErrorCode.TOPIC_ALREADY_EXISTS
    metadata, _ = await client.cluster.ask_any(MetadataRequest((name,)))  # without an index, as from a Kafka client
    assert metadata.topics[0].error is ErrorCode.NONE


@pytest.mark.parametrize("method", ["create_topic", "validate_topic"])
async def test_a_topic_that_exists_is_found_on_every_node(client, other, route, name, method):
    route(client, to_lagging=False)
    await other.admin.create_topic(name)
    with pytest.raises(ottla.TopicExists):
        await getattr(client.admin, method)(name)
    route(client, to_lagging=True)
    assert name in [topic.name for topic in await client.admin.list_topics()]


async def test_a_streams_worker_starts_if_another_one_creates_its_changelog_first(client, other, route, name):
    app = App(name)
    app.stream(name, key=int, value=int).count("counts")
    await other.admin.create_topic(name, partitions=2)
    route(client, to_lagging=True)
    create = client.admin.create_topic

    async def second(*arguments, **keywords):
        await other.admin.create_topic(*arguments, **keywords)
        return await create(*arguments, **keywords)

    client.admin.create_topic = second
    assert await create_internal_topics(client, app.graph) == {name: 2, f"{name}-counts-changelog": 2}


VALUES = itertools.count(50_000)


@pytest.mark.parametrize("scope", ["topic", "cluster", "broker", "group"])
async def test_a_client_reads_the_config_that_it_has_set(other, route, lagging, name, scope):
    admin, value = other.admin, str(next(VALUES))
    alter, read, target, key = {
        "topic": (admin.alter_topic_config, admin.topic_config, name, "retention.ms"),
        "cluster": (admin.alter_broker_config, admin.broker_config, None, "log.retention.ms"),
        "broker": (admin.alter_broker_config, admin.broker_config, lagging, "log.retention.ms"),
        "group": (partial(alter_group_configs, other.cluster), admin.group_config, name, "consumer.session.timeout.ms"),
    }[scope]
    route(other, to_lagging=True)
    await admin.create_topic(name)
    route(other, to_lagging=False)
    await alter(target, {key: value})
    route(other, to_lagging=scope != "broker")
    assert {entry.name: entry.value for entry in await read(target)}[key] == value


async def test_a_node_that_stays_behind_reports_only_its_own_configs(client, monkeypatch):
    monkeypatch.setattr(controller_client, "LAG_S", 0.01)
    await client.cluster.refresh()
    connection = await client.cluster.connection(1, "main")

    async def describe(broker):
        return (await connection.request(DescribeConfigsRequest(None, broker, None, 2**40), timeout_s=60)).message

    assert (await describe("")).error is ErrorCode.REQUEST_TIMED_OUT
    assert (await describe("1")).configs


async def test_an_http_client_lists_its_own_changes_on_every_node(servers, lagging, name, monkeypatch):
    """Behind a load balancer each request may reach another node, and HTTP requests carry no metadata index."""

    async def is_listed():
        found = await asyncio.to_thread(ask, servers, "/v1/topics", node=lagging - 1)
        return name in [row["topic"] for row in found["topics"]]

    await asyncio.to_thread(ask, servers, "/v1/topics", "POST", {"topic": name}, lagging - 1)
    assert await is_listed()

    # The node gets no entries until it asks for the commit index, however slow the machine is.
    has_asked, deliver, commit_index = threading.Event(), RaftTransport.deliver, ControllerChannel.commit_index

    def held(self, node, message):
        is_held = node.id == lagging and isinstance(message, AppendEntries) and not has_asked.is_set()
        return is_held or deliver(self, node, message)

    def asking(self):
        if self._local == lagging:
            has_asked.set()
        return commit_index(self)

    monkeypatch.setattr(RaftTransport, "deliver", held)
    monkeypatch.setattr(ControllerChannel, "commit_index", asking)
    monkeypatch.setattr(controller_client, "LAG_S", 60)
    await asyncio.to_thread(ask, servers, f"/v1/topics/{name}", "DELETE", None, lagging % 3)
    assert not await is_listed()


async def test_a_node_without_a_response_of_the_quorum_lists_the_topics_that_it_knows(servers, name, monkeypatch):
    await asyncio.to_thread(ask, servers, "/v1/topics", "POST", {"topic": name})
    monkeypatch.setattr(controller_client, "LAG_S", 0.01)
    monkeypatch.setattr(ControllerChannel, "commit_index", lambda self: asyncio.Event().wait())
    assert name in [row["topic"] for row in (await asyncio.to_thread(ask, servers, "/v1/topics"))["topics"]]


async def direct(client, node, request):
    """Return one node's response to a request without a metadata index."""
    connection = await client.cluster.connection(node, "main")
    return (await connection.request(request, timeout_s=60)).message


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(requests, "APPLY_TIMEOUT_S", 60)


async def test_the_leaders_of_a_topic_have_its_config_once_it_is_altered(other, lagging, name, patient):
    await other.admin.create_topic(name, partitions=3)
    await other.cluster.topic(name)
    await direct(other, lagging, MetadataRequest((), False, other.cluster.metadata_index))
    await other.admin.alter_topic_config(name, {"compression.type": "zstd"})
    found = await direct(other, lagging, DescribeConfigsRequest(name))
    assert {entry.name: entry.value for entry in found.configs}["compression.type"] == "zstd"


async def test_a_leader_that_does_not_respond_does_not_fail_a_change(servers, other, lagging, name, monkeypatch):
    monkeypatch.setattr(requests, "APPLY_TIMEOUT_S", 0.01)
    await other.admin.create_topic(name, partitions=3)
    monkeypatch.setattr(other.cluster, "connection", lambda broker, purpose: asyncio.Event().wait())
    await other.admin.alter_topic_config(name, {"compression.type": "zstd"})


async def test_every_node_shows_a_drain_once_the_command_has_ended(servers, client, lagging, monkeypatch, patient):
    avoided, addresses = servers.servers[lagging - 1], Cluster._addresses
    monkeypatch.setattr(
        Cluster, "_addresses", lambda *given: sorted(addresses(*given), key=lambda each: str(each) == avoided)
    )
    await client.cluster.refresh()
    for verb in ("drain", "undrain"):
        assert await asyncio.to_thread(run, ["node", verb, "3", "--servers", ",".join(servers)]) == 0
        found = await direct(client, lagging, MetadataRequest(()))
        assert found.brokers[2].drained == (verb == "drain")


async def test_every_node_refuses_anonymous_clients_once_mode_on_is_set(tmp_path, monkeypatch, patient):
    def status(address):
        with closing(http.client.HTTPConnection(address)) as connection:
            connection.request("GET", "/metrics")
            return connection.getresponse().status

    key = tmp_path / "cluster.key"
    key.write_text("s" * 32)
    key.chmod(0o600)
    with cluster(nodes=3, secret_file=str(key)) as servers:
        async with ottla.connect(servers) as client:
            await client.admin.add_user("admin", "password", is_super=True)
            follower = await delay_a_follower(client, monkeypatch)
            prefer(client, servers.servers[follower - 1], is_preferred=False)
            await client.admin.set_security_mode("on", plain_text=True)
            assert status(servers.servers[follower - 1]) == 401
