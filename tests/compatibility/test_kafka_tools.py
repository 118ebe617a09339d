"""Apache Kafka's own command line tools against a cluster at level 2."""

import json
import os
import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.broker.kafka.node import Raw
from tests.broker.kafka.streams_member import ask_coordinator, heartbeat

from .kafka_tools import run_tool
from .registry import TOOLS
from .stored import codecs_of
from .topic_configs import kafka_topic_configs

pytestmark = [
    pytest.mark.processes,
    pytest.mark.nightly,
    pytest.mark.skipif(TOOLS is None, reason="Kafka's command line tools are not installed"),
]
Tool = Callable[..., str]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3, kafka=True) as running:
        yield running


@pytest.fixture
def tool(servers: LocalCluster) -> Tool:
    """Return a function that runs a command, which must succeed, and returns its output."""

    return partial(run_tool, servers)


def produce(servers: LocalCluster, topic: str, count: int) -> None:
    with sync.connect(list(servers)) as client, client.producer(acks="all") as producer:
        for _ in range(count):
            producer.send(topic, os.urandom(50_000))


def test_a_topic_is_made_with_a_codec_and_with_defaults_spelled_out(servers: LocalCluster, tool: Tool) -> None:
    expected = kafka_topic_configs() | {"compression.type": "lz4"}
    configs = [word for name, value in expected.items() if value for word in ("--config", f"{name}={value}")]
    tool("kafka-topics", "--create", "--topic", "codec", "--partitions", "1", "--replication-factor", "3", *configs)
    listed = tool("kafka-configs", "--describe", "--all", "--topic", "codec")
    assert expected.items() <= dict(re.findall(r"^  (\S+?)=(\S*) sensitive=", listed, re.MULTILINE)).items()
    produce(servers, "codec", 3)
    assert codecs_of(",".join(servers.kafka_servers), "codec", 1) == {"lz4"}
    tool("kafka-configs", "--alter", "--topic", "codec", "--add-config", "compression.type=zstd")
    assert "compression.type=zstd" in tool("kafka-configs", "--describe", "--topic", "codec")
    tool("kafka-configs", "--alter", "--topic", "codec", "--delete-config", "compression.type")
    assert "compression.type" not in tool("kafka-configs", "--describe", "--topic", "codec")


def test_a_group_gets_configs_of_its_own(tool: Tool) -> None:
    group = ("--entity-type", "groups", "--entity-name", "words")
    tool(
        "kafka-configs",
        "--alter",
        *group,
        "--add-config",
        "streams.num.standby.replicas=1,streams.session.timeout.ms=50000",
    )
    assert "streams.num.standby.replicas=1" in tool("kafka-configs", "--describe", *group)
    assert "streams.heartbeat.interval.ms=5000" in tool("kafka-configs", "--describe", "--all", *group)
    tool("kafka-configs", "--alter", *group, "--delete-config", "streams.num.standby.replicas")
    assert "standby" not in tool("kafka-configs", "--describe", *group)
    wrong = tool("kafka-configs", "--alter", *group, "--add-config", "streams.num.standby.replicas=9", succeeds=False)
    assert "is a whole number from 0 to 2" in wrong


def test_a_group_of_kafka_streams_is_shown_and_deleted() -> None:
    with cluster(nodes=1, kafka=True) as node, Raw(node.kafka_servers[0]) as raw:
        with sync.connect(node) as client:
            client.admin.create_topic("lines", partitions=3)
        member = ask_coordinator(raw, heartbeat(0))
        assert re.search(r"^app +NotReady", run_tool(node, "kafka-streams-groups", "--list", "--state"), re.MULTILINE)
        assert raw.ask(heartbeat(member.member_epoch)).error_code == 0
        described = run_tool(node, "kafka-streams-groups", "--describe", "--group", "app", "--members")
        assert re.search(r"^app +m ", described, re.MULTILINE)
        assert raw.ask(heartbeat(-1)).error_code == 0
        assert "successful" in run_tool(node, "kafka-streams-groups", "--delete", "--group", "app")


def test_queues_are_worked_off_and_managed(servers: LocalCluster, tool: Tool) -> None:
    group = ("--group", "workers")
    tool("kafka-topics", "--create", "--topic", "queue", "--partitions", "2")
    earliest = ("--add-config", "share.auto.offset.reset=earliest")
    tool("kafka-configs", "--alter", "--entity-type", "groups", "--entity-name", "workers", *earliest)
    produce(servers, "queue", 3)
    shown = [word for what in ("value=false", "offset=true") for word in ("--property", f"print.{what}")]
    take = ("--topic", "queue", "--max-messages", "3", "--timeout-ms", "30000", *shown)
    read = tool("kafka-console-share-consumer", *take, *group)
    assert read.count("Offset:") == 3
    assert re.search(r"^workers +Empty", tool("kafka-share-groups", "--list", "--state"), re.MULTILINE)
    described = tool("kafka-share-groups", "--describe", *group)
    assert len(re.findall(r"^workers +queue +[01] ", described, re.MULTILINE)) == 2
    tool("kafka-share-groups", "--delete-offsets", "--topic", "queue", *group)
    with sync.connect(servers) as client:
        assert client.admin.describe_group("workers").partitions == ()
    assert "successful" in tool("kafka-share-groups", "--delete", *group)


def test_partitions_move_with_a_throttle(servers: LocalCluster, tool: Tool, tmp_path: Path) -> None:
    tool("kafka-topics", "--create", "--topic", "moved", "--replica-assignment", "1:2")
    produce(servers, "moved", 40)
    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": "moved", "partition": 0, "replicas": [3, 2]}]}))
    this = ("kafka-reassign-partitions", "--reassignment-json-file", str(plan))
    tool(*this, "--execute", "--throttle", "20000")
    assert "still in progress" in tool(*this, "--verify"), "2 MB at 20 kB a second take longer than the tool"
    throttled = tool("kafka-configs", "--describe", "--topic", "moved")
    assert "leader.replication.throttled.replicas=0:1,0:2" in throttled
    assert "follower.replication.throttled.replicas=0:3" in throttled
    tool(*this, "--execute", "--additional", "--throttle", "100000000")
    while "still in progress" in (verified := tool(*this, "--verify")):
        pass
    assert "Reassignment of partition moved-0 is completed" in verified
    assert "throttled" not in tool("kafka-configs", "--describe", "--topic", "moved"), "the tool clears its throttle"
