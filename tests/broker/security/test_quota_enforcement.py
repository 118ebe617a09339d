"""A node applies quotas at each of its ports. Only clients that are over their quota wait."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from ottla.broker.kafka.throttling import GROUP_PAUSE_S_MAX, PAUSE_S_MAX
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.network import sdk_connection
from ottla.broker.network.sdk_quotas import ClientQuota
from ottla.client import ConnectFailed, sync
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.admin import CreatePartitionsRequest, CreateTopicRequest, DeleteTopicRequest, TopicChanged
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.image import MUTATIONS
from tests.broker.kafka.kio_bytes import frame_of, inner, request_class
from tests.broker.kafka.node import Raw
from tests.broker.kafka.share_member import heartbeat as share_heartbeat
from tests.broker.kafka.streams_member import ask_coordinator
from tests.log.builders import batch

pytestmark = pytest.mark.slow

TOPIC = "orders"
LITTLE = 0.001


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True, offsets_topic_num_partitions=1) as running:
        with sync.connect(running) as client, client.producer() as producer:
            client.admin.create_topic(TOPIC, partitions=1)
            producer.send(TOPIC, b"x")
        yield running


class Limits:
    """Quotas for clients of this test, each for another client id or address."""

    def __init__(self, client: sync.Client) -> None:
        self._client = client
        self._set: list[dict[str, str]] = []

    def __call__(self, limits: Mapping[str, float], **entity: str) -> None:
        self._client.admin.set_quota(limits, **entity)
        self._set.append(entity)

    def remove(self) -> None:
        for entity in self._set:
            names = ("connections",) if "ip" in entity else ("produce", "consume", "requests", "mutations")
            self._client.admin.set_quota(dict.fromkeys(names), **entity)


@pytest.fixture
def limit(servers: LocalCluster) -> Iterator[Limits]:
    with sync.connect(servers) as client:
        limits = Limits(client)
        yield limits
        limits.remove()
        assert client.admin.list_quotas() == ()


def produce() -> Any:
    schema = request_class(ApiKey.PRODUCE, 8)
    partition = inner(schema, "topic_data", "partition_data")(index=0, records=batch(1))
    topic = inner(schema, "topic_data")(name=TOPIC, partition_data=(partition,))
    return schema(transactional_id=None, acks=-1, timeout=timedelta(seconds=9), topic_data=(topic,))


def fetch() -> Any:
    schema = request_class(ApiKey.FETCH, 11)
    partition = inner(schema, "topics", "partitions")(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)
    topic = inner(schema, "topics")(topic=TOPIC, partitions=(partition,))
    return schema(max_wait=timedelta(seconds=9), min_bytes=1, topics=(topic,), forgotten_topics_data=())


def test_a_producer_over_its_quota_gets_a_response_and_is_then_muted(servers: LocalCluster, limit: Limits) -> None:
    limit({"produce": LITTLE}, client="greedy")
    with Raw(servers.kafka_servers[0]) as raw, Raw(servers.kafka_servers[0]) as other:
        response = raw.ask(produce(), client="greedy")
        assert response.throttle_time == timedelta(seconds=PAUSE_S_MAX)
        assert response.responses[0].partition_responses[0].error_code == 0
        raw.send(frame_of(request_class(ApiKey.METADATA, 1)(topics=())))
        for _ in range(20):
            assert other.ask(produce(), client="modest").throttle_time == timedelta(0)
        assert raw.is_silent()


def test_the_connection_is_read_again_after_the_pause(servers: LocalCluster, limit: Limits) -> None:
    size = len(frame_of(produce(), client_id="quick"))
    limit({"produce": size / 10.2}, client="quick")
    with Raw(servers.kafka_servers[0]) as raw:
        pause = raw.ask(produce(), client="quick").throttle_time
        assert timedelta(0) < pause < timedelta(seconds=0.5)
        assert raw.is_served()


def test_a_member_of_a_group_pauses_only_shortly(servers: LocalCluster, limit: Limits) -> None:
    limit({"produce": LITTLE}, client="member")
    heartbeat = request_class(ApiKey.HEARTBEAT, 3)
    with Raw(servers.kafka_servers[0]) as raw:
        raw.ask(heartbeat(group_id="g", generation_id=1, member_id="m", group_instance_id=None), client="member")
        assert raw.ask(produce(), client="member").throttle_time == timedelta(seconds=GROUP_PAUSE_S_MAX)
        assert raw.ask(heartbeat(group_id="g", generation_id=1, member_id="m", group_instance_id=None)).error_code


def test_a_consumer_over_its_quota_gets_nothing(servers: LocalCluster, limit: Limits) -> None:
    limit({"consume": LITTLE}, client="reader")
    with Raw(servers.kafka_servers[0]) as raw:
        first = raw.ask(fetch(), client="reader")
        assert first.responses[0].partitions[0].records
        assert first.throttle_time == timedelta(seconds=PAUSE_S_MAX)
    with Raw(servers.kafka_servers[0]) as raw:  # another connection does not help
        second = raw.ask(fetch(), client="reader")
        assert (second.responses, second.throttle_time) == ((), timedelta(seconds=PAUSE_S_MAX))


def test_a_share_consumer_over_its_quota_gets_nothing(
    servers: LocalCluster, limit: Limits, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.broker.coordinator.group.share.service.JOIN_S", 25.0)  # or a busy node assigns nothing
    with sync.connect(servers) as client, Raw(servers.kafka_servers[0]) as raw:
        client.admin.create_topic("jobs", partitions=1)
        [assigned] = ask_coordinator(raw, share_heartbeat(0)).assignment.topic_partitions
    schema = request_class(ApiKey.SHARE_FETCH, 1)
    partition = inner(schema, "topics", "partitions")(partition_index=0, acknowledgement_batches=())
    request = schema(
        group_id="workers",
        member_id="m",
        share_session_epoch=0,
        max_wait=timedelta(seconds=9),
        min_bytes=1,
        max_records=10,
        batch_size=10,
        topics=(inner(schema, "topics")(topic_id=assigned.topic_id, partitions=(partition,)),),
        forgotten_topics_data=(),
    )

    def fetch_a_new_record(client_id: str) -> tuple[bool, timedelta]:
        with sync.connect(servers) as client, client.producer() as producer:
            producer.send("jobs", b"x")
        with Raw(servers.kafka_servers[0]) as raw:
            response = raw.ask(request, client=client_id)
        return any(each.records for topic in response.responses for each in topic.partitions), response.throttle_time

    limit({"consume": LITTLE}, client="worker")
    assert fetch_a_new_record("worker") == (True, timedelta(seconds=PAUSE_S_MAX))
    assert fetch_a_new_record("worker") == (False, timedelta(seconds=PAUSE_S_MAX))
    assert fetch_a_new_record("modest") == (True, timedelta(0))


@pytest.mark.parametrize(("version", "error"), [(5, ErrorCode.NONE), (6, ErrorCode.THROTTLING_QUOTA_EXCEEDED)])
def test_partitions_are_created_as_far_as_the_quota_goes(
    servers: LocalCluster, limit: Limits, version: int, error: int
) -> None:
    client = f"admin-{version}"
    limit({"mutations": LITTLE}, client=client)
    schema = request_class(ApiKey.CREATE_TOPICS, version)

    def create(name: str) -> Any:
        topic = inner(schema, "topics")(name=name, num_partitions=2, replication_factor=1, assignments=(), configs=())
        return schema(topics=(topic,), timeout=timedelta(seconds=9), validate_only=False)

    with Raw(servers.kafka_servers[0]) as raw:
        assert raw.ask(create(f"first-{version}"), client=client).topics[0].error_code == 0
    with Raw(servers.kafka_servers[0]) as raw:
        response = raw.ask(create(f"second-{version}"), client=client)
        assert (response.topics[0].error_code, response.throttle_time) == (error, timedelta(seconds=PAUSE_S_MAX))


@pytest.mark.parametrize(
    ("change", "before", "after", "cost"),
    [
        (CreateTopicRequest("t"), 0, 6, 6),
        (CreateTopicRequest("t", validate_only=True), 0, 6, 0),
        (CreatePartitionsRequest("t", 101), 100, 101, 1),
        (DeleteTopicRequest("t"), 100, 0, 100),
    ],
)
async def test_the_sdk_is_charged_the_partitions_that_it_changes(change, before, after, cost):
    async def begin(request):
        return TopicChanged("t", "id", 1, after), []

    quota, charges = ClientQuota(SimpleNamespace(partition_count=lambda name: before), None), []
    quota.use = lambda *charge: charges.append(charge) or 0.0
    await quota.handle(change, begin)
    assert sum(amount for name, amount in charges if name == MUTATIONS) == cost


def test_the_processors_time_is_limited(servers: LocalCluster, limit: Limits) -> None:
    limit({"requests": LITTLE}, client="busy")
    groups = request_class(ApiKey.LIST_GROUPS, 4)(states_filter=())
    pauses = []
    for _ in range(5):
        with Raw(servers.kafka_servers[0]) as raw:
            pauses.append(raw.ask(groups, client="busy").throttle_time)
    assert pauses[0] == timedelta(0)
    assert pauses[-1] == timedelta(seconds=PAUSE_S_MAX)


def test_an_address_with_too_many_connections_is_not_served(servers: LocalCluster, limit: Limits) -> None:
    limit({"connections": 0.1}, ip="127.0.0.1")
    with Raw(servers.kafka_servers[0]) as first, Raw(servers.kafka_servers[0]) as second:
        assert first.is_served()
        assert not second.is_served()


def test_new_clients_of_the_http_port_count_too(servers: LocalCluster, limit: Limits) -> None:
    url = f"http://{servers.servers[0]}"
    limit({"connections": 0.1}, ip="127.0.0.1")
    with urllib.request.urlopen(f"{url}/v1/topics/{TOPIC}/records", timeout=30) as response:
        assert response.status == 200
    with Raw(servers.kafka_servers[0]) as kafka:
        kafka.is_served()  # both ports have the same allowance
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(f"{url}/v1/topics/{TOPIC}/records", timeout=30)
    refused.value.close()
    assert refused.value.code == 429
    assert 0 < int(refused.value.headers["Retry-After"]) <= 10
    with pytest.raises(ConnectFailed, match="over its quota connection_creation_rate"), sync.connect(servers):
        pass
    with urllib.request.urlopen(f"{url}/health/live", timeout=30) as response:
        assert response.status == 200


def end_of_log(client: sync.Client) -> int | None:
    return client.admin.describe_topic(TOPIC).partitions[0].end_offset


def test_the_sdk_gets_its_response_late(servers: LocalCluster, limit: Limits, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sdk_connection, "PAUSE_S_MAX", 2.0)
    limit({"produce": LITTLE}, user="ANONYMOUS")
    with sync.connect(servers) as client, client.producer(linger_ms=0) as producer:
        before = end_of_log(client)
        late = producer.send_nowait(TOPIC, b"late")
        while end_of_log(client) == before:  # the node continues to read the same connection
            pass
        assert client.admin.list_topics()
        assert not late.done()
    assert late.result().topic == TOPIC


def test_a_stream_of_events_is_counted(servers: LocalCluster, limit: Limits) -> None:
    limit({"consume": LITTLE}, user="ANONYMOUS")
    url = f"http://{servers.servers[0]}/v1/topics/{TOPIC}/records"
    live = urllib.request.Request(url, headers={"accept": "text/event-stream"})
    with urllib.request.urlopen(live, timeout=30):
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(url, timeout=30)
        refused.value.close()
        assert refused.value.code == 429


def test_http_clients_learn_when_to_retry(servers: LocalCluster, limit: Limits) -> None:
    limit({"produce": LITTLE, "consume": LITTLE}, user="ANONYMOUS")
    url = f"http://{servers.servers[0]}/v1/topics/{TOPIC}/records"
    for body in (b'{"value": {"data": 1}}', None):
        request = urllib.request.Request(url, body, {"content-type": "application/json"})
        with urllib.request.urlopen(request, timeout=30) as response:
            assert response.status == 200
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(request, timeout=30)
        assert refused.value.code == 429
        assert int(refused.value.headers["Retry-After"]) > PAUSE_S_MAX
        assert json.loads(refused.value.read())["code"] == "OTTLA-QUOTA-EXCEEDED"


@pytest.mark.parametrize("path", ["records/0/0/value", "search?find=needle"])
def test_downloads_and_searches_are_counted(servers: LocalCluster, limit: Limits, path: str) -> None:
    topic = path[:6]
    with sync.connect(servers) as client, client.producer() as producer:
        client.admin.create_topic(topic, partitions=1)
        producer.send(topic, b"needle " * 100)
    limit({"consume": LITTLE}, user="ANONYMOUS")
    url = f"http://{servers.servers[0]}/v1/topics/{topic}/{path}"
    with urllib.request.urlopen(url, timeout=30) as response:
        assert b"needle" in response.read()
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(url, timeout=30)
    refused.value.close()
    assert refused.value.code == 429


def test_a_search_is_charged_for_what_it_reads(servers: LocalCluster, limit: Limits) -> None:
    with sync.connect(servers) as client, client.producer() as producer:
        client.admin.create_topic("haystack", partitions=1)
        producer.send("haystack", b"hay " * 200_000)
    limit({"consume": 2_000}, user="ANONYMOUS")
    url = f"http://{servers.servers[0]}/v1/topics/haystack/search?find=needle"
    with urllib.request.urlopen(url, timeout=30) as response:
        assert json.load(response)["records"] == []
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(url, timeout=30)
    refused.value.close()
    assert refused.value.code == 429


@pytest.mark.parametrize("body", [b'{"value": {"data": 1}}', None])
def test_concurrent_http_requests_share_the_quota(servers: LocalCluster, limit: Limits, body: bytes | None) -> None:
    limit({"produce": LITTLE, "consume": LITTLE}, user="ANONYMOUS")
    url = f"http://{servers.servers[0]}/v1/topics/{TOPIC}/records"

    def status(_: int) -> int:
        try:
            response = urllib.request.urlopen(urllib.request.Request(url, body, {"content-type": "application/json"}))
        except urllib.error.HTTPError as refused:
            response = refused
        with response:
            return response.status

    with ThreadPoolExecutor(12) as pool:
        assert sorted(pool.map(status, range(12))) == [200] + [429] * 11


def test_quotas_count_after_a_restart() -> None:
    with cluster(kafka=True) as own:
        with sync.connect(own) as client:
            client.admin.create_topic(TOPIC, partitions=1)
            client.admin.set_quota({"produce": LITTLE}, client="greedy")
        own.kill(1)
        own.start(1)
        with Raw(own.kafka_servers[0]) as raw:
            assert raw.ask(produce(), client="greedy").throttle_time == timedelta(seconds=PAUSE_S_MAX)
