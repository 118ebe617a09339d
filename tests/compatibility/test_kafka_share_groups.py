"""Kafka's own Admin manages share groups, and its own consumers work on queues.

Needs java and a directory of Kafka's jars, named by OTTLA_KAFKA_JARS, as the log's test does.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from ottla.client import sync
from ottla.client.testing import cluster
from tests.broker.kafka.node import Raw
from tests.broker.kafka.share_member import heartbeat
from tests.broker.kafka.streams_member import ask_coordinator
from tests.helpers.polling import wait_until

from .registry import SHORT_LIVED_JAVA

JARS = os.environ.get("TESTS_KAFKA_JARS", "")  # conftest.py renames OTTLA_KAFKA_JARS

pytestmark = [
    pytest.mark.real_system,
    pytest.mark.skipif(not shutil.which("java"), reason="java is not installed"),
    pytest.mark.skipif(
        not Path(JARS).is_dir() or not JARS, reason="OTTLA_KAFKA_JARS names no directory of Kafka's jars"
    ),
]


def java(program: str, *arguments: str) -> list[str]:
    """Run a program beside this file, and return the lines that it prints."""
    path = Path(__file__).with_name(f"{program}.java")
    command = [*SHORT_LIVED_JAVA, "-cp", f"{JARS}/*", str(path), *arguments]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.splitlines()


def test_kafkas_admin_manages_a_share_group() -> None:
    with cluster(nodes=1, kafka=True) as running, sync.connect(running) as client:
        client.admin.create_topic("jobs", partitions=2)
        with client.producer() as producer:
            for _ in range(5):
                producer.send("jobs", b"x", partition=1)
        with Raw(running.kafka_servers[0]) as raw:
            ask_coordinator(raw, heartbeat(0))
            raw.ask(heartbeat(-1))
        output = java("KafkaShareAdmin", *running.kafka_servers)
    assert output == [
        "listed workers Share Empty",
        "described Empty 0",
        "offset 5",
        "offset 2",
        "config earliest DYNAMIC_GROUP_CONFIG",
        "resources 1",
        "offset none",
        "gone GroupIdNotFoundException",
    ]


def test_kafkas_consumer_is_a_worker() -> None:
    with cluster(nodes=3, kafka=True) as running, sync.connect(running) as client:
        client.admin.create_topic("jobs", partitions=3)
        with client.queue("jobs", group="workers"):
            pass  # so the group begins with the first record
        with client.producer() as producer:
            for number in range(6):
                producer.send("jobs", b"%d" % number, partition=number % 3)
        assert sorted(java("KafkaShareWorker", running.kafka_servers[0], "7")) == [
            *("0 1", "1 1", "2 1", "2 2", "3 1", "4 1", "5 1")
        ]
        assert client.admin.describe_group("workers").members == ()
        # The rejected job is done only when its dead letter is written.
        wait_until(lambda: client.admin.describe_group("workers").lag, accept=lambda lag: lag == 0, interval_s=0.1)
