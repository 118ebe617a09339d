"""The totals of a broker's replicas always equal a count of all of them, and a renewal counts only the changed ones."""

import json
from collections import Counter
from contextlib import suppress

import pytest

from ottla.broker.metrics.kafka_names import RARE_SUMS
from ottla.broker.replication.replica_totals import ReplicaTotals
from ottla.client import sync
from tests.broker.http.record_requests import ask
from tests.chaos.story import run_seed
from tests.helpers.polling import wait_until
from tests.simulation.invariants import Invariants
from tests.soak.fault_tests import config

pytestmark = pytest.mark.slow

FAULTS = "kill,power,partition,pause"
SETUPS = {
    "txn": config("txn", FAULTS, 10),
    "compact": config("compact", FAULTS, 10),
    "deletion": config("deletion", FAULTS, 10),
    "tiered": config("deletion", FAULTS, 10, remote=True),
}


def counted_anew(manager):
    counts, lines, unstable = Counter(), Counter(), 0
    for replica in manager.replicas.values():
        log, leader, labels = replica.log, replica.leader, f'topic="{replica.name.topic}",node="{manager.local}"'
        counts["bytes"] += log.size_bytes
        lines["kafka_log_log_size", labels] += log.size_bytes
        unstable = max(unstable, replica.high_watermark - log.last_stable_offset(replica.high_watermark))
        if leader is None:
            continue
        counts["led"] += 1
        counts["short"] += len(leader.isr.committed) < 1 + len(leader.followers) - len(leader.adding)
        if leader.latest_is_known:
            lines["kafka_topic_partition_current_offset", labels] += replica.high_watermark
            lines["kafka_topic_partition_oldest_offset", labels] += log.log_start_offset
            lines["kafka_server_replicamanager_leadercount", labels] += 1
    return counts["bytes"], counts["led"], counts["short"], unstable, +lines


def renewed(totals):
    with suppress(StopIteration):
        totals.renew().send(None)  # few replicas need only one turn
    families = {}
    list(totals.by_topic.copy_to(families, {}))
    for family in RARE_SUMS:  # they need reads of the logs, and test_record_counts.py compares them
        families.pop(family, None)
    lines = {(family, labels): value for family, some in families.items() for labels, value in some.items() if value}
    return totals.log_bytes, totals.led, totals.under_replicated, totals.unstable_records_max, lines


@pytest.mark.quick_cases(workload=2)
@pytest.mark.parametrize("workload", SETUPS)
def test_the_totals_follow_all_changes(workload, seed, monkeypatch):
    sizes, differences, check = set(), [], Invariants._check_replicas

    def also_totals(self, process, parts):
        check(self, process, parts)
        if (found := renewed(parts.manager.totals)) != (expected := counted_anew(parts.manager)):
            differences.append((process, found, expected))
        sizes.add(expected[0])

    monkeypatch.setattr(Invariants, "_check_replicas", also_totals)
    run_seed(seed, SETUPS[workload])
    assert differences[:1] == []
    assert len(sizes) > 5


def test_a_poll_counts_only_the_replicas_that_have_changed(ottla_cluster, monkeypatch):
    monkeypatch.setattr("ottla.broker.http.rest.cluster_metrics.FRESH_S", 0)
    counted, count = [], ReplicaTotals._count
    monkeypatch.setattr(ReplicaTotals, "_count", lambda self, it: (counted.append(it.name), count(self, it)))

    def records():
        ask(ottla_cluster, "/v1/cluster")
        return {each["topic"]: each["records"] for each in json.loads(ask(ottla_cluster, "/v1/topics"))["topics"]}

    with sync.connect(ottla_cluster) as client, client.producer() as producer:
        client.admin.create_topic("busy", partitions=20)
        client.admin.create_topic("quiet", partitions=20)
        wait_until(lambda: records() == {"busy": 0, "quiet": 0})
        counted.clear()
        producer.send("busy", b"x", partition=7)
        wait_until(lambda: records() == {"busy": 1, "quiet": 0})
    assert {name for name in counted if not name.topic.startswith("_")} == {("busy", 7)}
