"""A consumer that keeps crashing before its group's first commit is stuck."""

import pytest
from confluent_kafka import Consumer

from ottla.broker.coordinator.group.member_changes import MemberChange
from ottla.broker.progress import tracker
from ottla.broker.progress.crash_loops import CrashLoops
from ottla.client import sync
from ottla.client.testing import cluster
from tests.helpers.polling import wait_until


def note(loops, at_s, member, what):
    loops.expire(1000 * at_s)
    loops.note(MemberChange("g", str(member), "", "", what, 0, ("t",)), 1000 * at_s)


def test_a_crash_loop_keeps_its_beginning_and_ends_ten_minutes_after_the_last_crash():
    loops, found = CrashLoops(), []
    for member in range(6):
        note(loops, 300 * member, member, "joined")
        note(loops, 300 * member + 1, member, "left")
        found.append(loops.of("g"))
    assert found == [None] * 3 + [(("t",), 1000)] * 3
    note(loops, 1_800, "repaired", "joined")
    loops.expire(2_101_000)
    assert loops.of("g") is None


def test_a_rolling_deploy_is_no_crash_loop():
    loops = CrashLoops()
    for member in range(9):
        note(loops, 0, member, "joined")
    for member in range(9):
        note(loops, 3_600 + 30 * member, member, "left")
        note(loops, 3_610 + 30 * member, f"new-{member}", "joined")
        assert loops.of("g") is None


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_kafka_consumer_that_never_commits_is_stuck_until_it_does(monkeypatch, protocol):
    monkeypatch.setattr(tracker, "STUCK_S", 0.0)
    settings = {"offsets_topic_num_partitions": 1, "group_initial_rebalance_delay_ms": 0}
    with cluster(kafka=True, **settings) as servers, sync.connect(servers) as client:
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            producer.send("t", b"poison")
        options = {"bootstrap.servers": ",".join(servers.kafka_servers), "group.id": "g", "group.protocol": protocol}
        for _ in range(4):
            consumer = Consumer(options | {"enable.auto.commit": False, "auto.offset.reset": "earliest"})
            try:
                consumer.subscribe(["t"])
                wait_until(lambda consumer=consumer: consumer.poll(0.1) is not None)
            finally:
                consumer.close()
        wait_until(lambda: not client.admin.describe_group("g").members)
        progress = client.admin.describe_group("g").progress
        assert (progress.status, progress.lag, progress.since_ms is not None) == ("stuck", 1, True)
        client.admin.set_offsets("g", "latest", topics="t")
        assert client.admin.describe_group("g").progress.status == "caught-up"
