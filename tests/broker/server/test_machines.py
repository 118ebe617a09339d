"""Nodes that share a machine report it to the quorum, once the quorum knows the command for it."""

import pytest

from ottla.client import sync
from ottla.client.errors import OttlaError
from ottla.client.testing import cluster
from tests.helpers.first_level import founding_at_the_first_level

pytestmark = pytest.mark.slow


def test_a_topic_has_as_many_replicas_as_there_are_machines() -> None:
    with cluster(nodes=2, machine="m") as running, sync.connect(running) as client:
        assert {node.endpoint.machine for node in client.admin.describe_cluster().nodes} == {"m"}
        client.admin.create_topic("t", partitions=1)
        [topic] = client.admin.list_topics(current=True)
        assert len(topic.partitions[0].replicas) == 1


@pytest.mark.parametrize("setting", [{"machine": "m"}, {"quorum_eligible": False}])
def test_a_cluster_at_level_1_refuses_such_nodes(setting: dict[str, object]) -> None:
    with founding_at_the_first_level(), pytest.raises(OttlaError, match="level is too low") as refused:
        cluster(nodes=1, **setting).__enter__()
    assert refused.value.code == "OTTLA-UNSUPPORTED-VERSION"
