"""Readers continue after an unclean election that lost a transaction's marker."""

import pytest

from ottla.client import sync
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_remembered", [True, False])
def test_readers_continue_after_an_unclean_election_lost_a_marker(is_remembered: bool) -> None:
    """If the coordinator remembers the commit, the transaction stays committed."""
    with cluster(nodes=3) as servers, sync.connect(servers) as client:
        client.admin.create_topic("t", partitions=1, replication=2, config={"min.insync.replicas": 1})
        [partition] = client.admin.describe_topic("t").partitions
        first, second = partition.state.replicas
        with client.transaction("bill") as transaction:
            transaction.send("t", b"one")
            servers.kill(second)
        with client.consumer("t") as consumer:
            assert next(consumer).value == b"one", "the first replica has the marker"
        if not is_remembered:
            with sync.connect(servers) as successor, successor.transaction("bill"):
                pass  # the coordinator knows only the new producer
        servers.kill(first)
        servers.start(second)
        while client.admin.elect_leaders([("t", 0)], unclean=True, leader=second).changed == 0:
            pass
        with client.producer() as producer:
            producer.send("t", b"two")
        with client.consumer("t") as consumer:
            expected = [b"one", b"two"] if is_remembered else [b"two"]
            assert [next(consumer).value for _ in expected] == expected
