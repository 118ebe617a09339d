"""Nodes that share a machine report it to the quorum, once the quorum knows the command for it."""

import pytest

from ottla.client import sync
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow


def test_a_topic_has_as_many_replicas_as_there_are_machines() -> None:
    with cluster(nodes=2, machine="m") as running, sync.connect(running) as client:
        assert {node.endpoint.machine for node in client.admin.describe_cluster().nodes} == {"m"}
        client.admin.create_topic("t", partitions=1)
        [topic] = client.admin.list_topics(current=True)
        assert len(topic.partitions[0].replicas) == 1
