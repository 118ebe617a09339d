"""The SDK, the command line, HTTP and the metrics show a running group as its members and Kafka's tool see it."""

import json
import re
import time
from contextlib import ExitStack, closing, contextmanager
from datetime import timedelta

import confluent_kafka
import kafka
import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.broker.progress import monitor
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import cluster
from ottla.log.model import TopicPartition
from ottla.protocol.subscriptions import MemberSubscription, encode_assignment, encode_subscription
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.broker.kafka.node import Raw
from tests.broker.metrics.scraping import http, samples

from .kafka_tools import run_tool
from .registry import TOOLS

pytestmark = pytest.mark.slow

TIMEOUT_S = 120.0
COMMITTED, LAGS = {0: 4, 1: None, 2: None, 3: None}, {0: 6, 1: 10, 2: 3, 3: 0}
"""Partitions 0 to 2 have got ten records, of which partition 2 has lost seven. Partition 3 is empty."""


@pytest.fixture(scope="module")
def servers():
    with cluster(kafka=True, offsets_topic_num_partitions=1, group_consumer_heartbeat_interval_ms=100) as running:
        with sync.connect(running) as client:
            client.admin.create_topic("t", partitions=4)
            with client.producer() as producer:
                for number in range(30):
                    producer.send("t", b"x", partition=number % 3)
            client.admin.delete_records("t", {2: 7})
        yield running


def librdkafka(**more):
    def join(servers, group, name):
        config = {"bootstrap.servers": servers.kafka_servers[0], "group.id": group, "client.id": name}
        consumer = confluent_kafka.Consumer(config | {"enable.auto.commit": False} | more)
        consumer.subscribe(["t"])
        return consumer, lambda: consumer.poll(0.05)

    return join


def kafka_python(servers, group, name):
    consumer = kafka.KafkaConsumer(
        "t", bootstrap_servers=servers.kafka_servers, group_id=group, client_id=name, enable_auto_commit=False
    )
    return consumer, lambda: consumer.poll(timeout_ms=500)


QUICK = {"heartbeat.interval.ms": 100}
MEMBERS = {
    "librdkafka": [librdkafka(**QUICK)] * 2,
    "cooperative": [librdkafka(**QUICK, **{"partition.assignment.strategy": "cooperative-sticky"})] * 2,
    "consumer-protocol": [librdkafka(**{"group.protocol": "consumer"})] * 2,
    "kafka-python": [kafka_python],
}


@contextmanager
def running(servers, group, joins):
    """Start members, and yield the client id that owns each partition, as the members themselves report it."""
    with sync.connect(servers) as client:
        client.admin.set_offsets(group, {("t", 0): COMMITTED[0]})
    with ExitStack() as stack:
        members = {}
        for number, join in enumerate(joins):
            members[f"reader-{number}"] = consumer, _ = join(servers, group, f"reader-{number}")
            stack.enter_context(closing(consumer))
        deadline_s = time.monotonic() + TIMEOUT_S
        while True:
            assert time.monotonic() < deadline_s
            for _, poll in members.values():
                poll()
            owned = [(each.partition, name) for name, (member, _) in members.items() for each in member.assignment()]
            if sorted(number for number, _ in owned) == list(LAGS) and {name for _, name in owned} == members.keys():
                break
        yield dict(owned)


@pytest.mark.parametrize("group", MEMBERS)
def test_members_assignments_and_lag(servers, group, capsys, monkeypatch):
    monkeypatch.setattr(monitor, "FRESH_S", 0.0)
    monkeypatch.setattr(monitor, "WAIT_S", TIMEOUT_S)
    with running(servers, group, MEMBERS[group]) as owners, sync.connect(servers) as client:
        described = client.admin.describe_group(group)
        document = json.loads(http(servers, f"/v1/groups/{group}")[1])
        assert run(["group", "show", group, "--servers", servers.servers[0]]) == 0
        lags = samples(servers, "kafka_consumergroup_lag", "consumergroup", "partition", path="/metrics/kafka")
        sums = [
            samples(servers, "kafka_consumergroup_lag_sum", "consumergroup", path=path)[group]
            for path in ("/metrics", "/metrics/kafka")
        ]
    names = {member.member_id: member.client_id for member in described.members}
    assert {number: member.client_id for member in described.members for _, number in member.partitions} == owners
    assert {member.host for member in described.members} == {"127.0.0.1"}
    wanted = [(number, COMMITTED[number], LAGS[number], owners[number]) for number in LAGS]
    assert [(each.partition, each.committed, each.lag, names[each.member]) for each in described.partitions] == wanted
    rows = document["partitions"]
    assert [(row["partition"], row["committed"], row["lag"], names[row["member"]]) for row in rows] == wanted
    assert {number: lags[group, str(number)] for number in LAGS} == LAGS
    assert [described.lag, document["lag"], *sums] == [19] * 4
    printed = capsys.readouterr().out
    assert printed.startswith(f"{group}  lag 19 ")
    for member in described.members:
        row = rf"^{re.escape(member.member_id)} +{member.client_id} +127.0.0.1 +{len(member.partitions)} *$"
        assert re.search(row, printed, re.MULTILINE), printed


@pytest.mark.nightly
@pytest.mark.skipif(TOOLS is None, reason="Kafka's command line tools are not installed")
def test_kafkas_tool_shows_the_same(servers):
    with running(servers, "judged", MEMBERS["librdkafka"]), sync.connect(servers) as client:
        printed = run_tool(servers, "kafka-consumer-groups", "--describe", "--group", "judged")
        described = client.admin.describe_group("judged")
    members = {member.member_id: member for member in described.members}
    ours = [
        [
            *(each.topic, str(each.partition), str(each.committed or "-"), str(each.end)),
            "-" if each.committed is None else str(each.lag),  # Kafka's tool has no lag without a commit
            *(each.member, f"/{members[each.member].host}", members[each.member].client_id),
        ]
        for each in described.partitions
    ]
    assert sorted(line.split()[1:] for line in printed.splitlines() if line.startswith("judged")) == ours


def test_assignments_that_cannot_be_shown(tmp_path):
    """A user sees no topic without permission. Other bytes than those of consumers are an unknown assignment."""
    valid = encode_assignment([TopicPartition("open", 0), TopicPartition("open", 7), TopicPartition("hidden", 0)])
    cases = {"valid": ("consumer", valid), "cut": ("consumer", valid[:9]), "workers": ("connect", valid)}
    file = tmp_path / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    settings = {"secret_file": str(file), "offsets_topic_num_partitions": 1, "group_initial_rebalance_delay_ms": 0}
    with cluster(kafka=True, **settings) as servers:
        with sync.connect(servers) as client, Raw(servers.kafka_servers[0]) as raw:
            for topic in ("open", "hidden"):
                client.admin.create_topic(topic, partitions=1)
            for group, (protocol_type, assignment) in cases.items():
                client.admin.set_offsets(group, {("open", 0): 0})
                assign(raw, group, protocol_type, assignment)
            client.admin.add_user("admin", "secret", is_super=True)
            client.admin.add_user("a", "secret")
            client.admin.grant("a", "consume", "open", groups=list(cases))
            client.admin.set_security_mode("on")
        with sync.connect(servers, user="a", password="secret") as client:
            shown = {group: client.admin.describe_group(group).members[0].partitions for group in cases}
    assert shown == {"valid": (("open", 0),), "cut": None, "workers": None}


def assign(raw, group, protocol_type, assignment):
    """Join a group as its only member, which gives itself these bytes."""
    join, sync_group = request_class(ApiKey.JOIN_GROUP, 3), request_class(ApiKey.SYNC_GROUP, 2)
    subscription = encode_subscription(MemberSubscription(("open",)))
    joined = raw.ask(
        join(
            group_id=group,
            session_timeout=timedelta(minutes=5),
            rebalance_timeout=timedelta(minutes=5),
            member_id="",
            protocol_type=protocol_type,
            protocols=(inner(join, "protocols")(name="range", metadata=subscription),),
        )
    )
    own = inner(sync_group, "assignments")(member_id=joined.member_id, assignment=assignment)
    asked = sync_group(
        group_id=group, generation_id=joined.generation_id, member_id=joined.member_id, assignments=(own,)
    )
    assert not raw.ask(asked).error_code
