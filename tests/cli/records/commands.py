"""Runs the commands for records against a local cluster."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

TIMEOUT_S = 60


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as servers:
        yield servers


def ottla(servers: LocalCluster, *words: str, given: bytes | Path = b"") -> subprocess.CompletedProcess[bytes]:
    """Run the command. Bytes come from a pipe, and a Path as a shell's ``< FILE``."""
    command = [sys.executable, "-m", "ottla.cli.main", *words, "--servers", ",".join(servers)]
    if isinstance(given, bytes):
        return subprocess.run(command, input=given, capture_output=True, timeout=TIMEOUT_S, check=False)
    with given.open("rb") as file:
        return subprocess.run(command, stdin=file, capture_output=True, timeout=TIMEOUT_S, check=False)


def stored(servers: LocalCluster, topic: str) -> list[tuple[bytes | None, bytes | None]]:
    """Return the keys and values of a topic, and delete it."""
    with sync.connect(servers) as client:
        if topic not in {one.name for one in client.admin.list_topics(current=True)}:
            return []
        with client.consumer(topic) as consumer:
            records = [(record.key, record.value) for record in consumer.read_to_end()]
        client.admin.delete_topic(topic)
        return records
