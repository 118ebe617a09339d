"""Pages of records are merged by time, and neither skip nor repeat a record."""

import json
import random
import urllib.error
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from ottla.broker.http import record_pages
from ottla.broker.http.rest import search
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import wait_until

from .record_requests import ask

pytestmark = pytest.mark.slow

START_MS = 1_790_000_000_000
KEPT = {"retention.ms": "-1"}


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(transaction_state_log_num_partitions=1, log_cleaner_backoff_ms=100) as running:
        yield running


def page(servers: LocalCluster, topic: str, query: str, cursor: str = "first") -> dict[str, Any]:
    return json.loads(ask(servers, f"/v1/topics/{topic}/records?{query}&page={cursor}"))


def numbers(records: list[dict[str, Any]]) -> list[int]:
    return [each["value"]["data"] for each in records]


def all_pages(servers: LocalCluster, topic: str, query: str, cursor: str | None = "first") -> list[dict[str, Any]]:
    records = []
    while cursor is not None:
        found = page(servers, topic, query, cursor)
        records, cursor = records + found["records"], found["next"]
    return records


@pytest.mark.parametrize("partitions", [1, 7, 150])
def test_records_in_the_order_of_time(servers: LocalCluster, partitions: int) -> None:
    rng, topic = random.Random(partitions), f"ordered-{partitions}"
    with sync.connect(servers) as client:
        client.admin.create_topic(topic, partitions=partitions, config=KEPT)
        with client.producer() as producer:
            for number in range(600):  # long runs in partition 0, which a fixed share for each would cut
                partition = 0 if number % 200 < 90 else rng.randrange(partitions)
                producer.send(topic, b"%d" % number, partition=partition, timestamp_ms=START_MS + number)
    assert numbers(all_pages(servers, topic, "from=start&limit=70")) == list(range(600))
    assert numbers(all_pages(servers, topic, f"from=@{START_MS + 333}&limit=70")) == list(range(333, 600))
    assert numbers(all_pages(servers, topic, "from=-70")) == list(range(600))[::-1]
    listed = json.loads(ask(servers, f"/v1/topics/{topic}/records?from=@{START_MS + 150}&limit=99"))
    assert numbers(listed) == list(range(150, 249))


class _AbortError(Exception):
    pass


@pytest.mark.quick_cases(seed=1)
@pytest.mark.parametrize("seed", range(3))
def test_each_committed_record_comes_once_whatever_its_time(servers: LocalCluster, seed: int) -> None:
    rng, topic, committed, written = random.Random(seed), f"disordered-{seed}", [], 0
    with sync.connect(servers) as client:
        client.admin.create_topic(topic, partitions=4, config=KEPT)
        for turn in range(12):
            batch = range(written, written := written + rng.choice([1, 5, 60, 300]))
            with suppress(_AbortError), client.transaction(topic) as transaction:
                for number in batch:
                    at_ms = START_MS + rng.choice([0, number, number, rng.randrange(10**6)])
                    transaction.send(topic, b"%d" % number, partition=rng.choice([0, 0, 1, 3]), timestamp_ms=at_ms)
                if turn % 2 == 0 and rng.random() < 0.8:
                    transaction.flush()
                    raise _AbortError
                committed += batch
    path = f"/v1/topics/{topic}/records?limit=10000"
    wait_until(lambda: len(json.loads(ask(servers, path))) == len(committed))
    limit = rng.choice([7, 20, 50])
    for query, sign in ((f"from=start&limit={limit}", 1), (f"from=-{limit}", -1)):
        records = all_pages(servers, topic, query)[::sign]
        assert sorted(numbers(records)) == committed
        for number in range(4):
            offsets = [each["offset"] for each in records if each["partition"] == number]
            assert offsets == sorted(offsets)


def test_a_compacted_topic(servers: LocalCluster) -> None:
    config = {"cleanup.policy": "compact", "segment.ms": "10000", "min.cleanable.dirty.ratio": "0"}
    kept = [*range(0, 2_000, 400), *range(1, 2_000, 400), 1_998, 1_999, 2_000, 2_001]
    with sync.connect(servers) as client, client.producer() as producer:
        client.admin.create_topic("compacted", partitions=2, config=config)
        for number in range(2_002):
            if number == 2_000:  # the later time closes the segments
                producer.flush()
            key, at_ms = b"%d" % number if number in kept[:10] or number >= 2_000 else b"same", START_MS + number
            producer.send(
                "compacted", b"%d" % number, key, partition=number % 2, timestamp_ms=at_ms + number // 2_000 * 60_000
            )
    wait_until(lambda: len(page(servers, "compacted", "limit=20")["records"]) == len(kept))
    assert numbers(all_pages(servers, "compacted", "limit=3")) == sorted(kept)
    assert numbers(all_pages(servers, "compacted", "from=-3")) == sorted(kept, reverse=True)


def test_later_changes_of_the_topic(servers: LocalCluster) -> None:
    with sync.connect(servers) as client, client.producer() as producer:
        client.admin.create_topic("changing", partitions=1)
        for number in range(10):
            producer.send("changing", b"%d" % number)
        producer.flush()
        forward, backward = (page(servers, "changing", query)["next"] for query in ("limit=2", "from=-2"))
        client.admin.grow_topic("changing", 2)
        client.admin.delete_records("changing", {0: 5})
        for number in (0, 1):
            producer.send("changing", b"%d" % (10 + number), partition=number)
        producer.flush()
        assert numbers(all_pages(servers, "changing", "limit=2", backward)) == [7, 6, 5]
        assert numbers(all_pages(servers, "changing", "limit=2", forward)) == [5, 6, 7, 8, 9, 10, 11]
        assert page(servers, "changing", "", forward)["gaps"] == [{"partition": 0, "from": 2, "to": 5}]
        client.admin.create_topic("other", partitions=1)
    for topic, cursor in (("other", forward), ("changing", forward[:-9]), ("changing", "x")):
        with pytest.raises(urllib.error.HTTPError) as refused:
            page(servers, topic, "", cursor)
        with refused.value:
            assert refused.value.code == 400


def test_a_partition_without_a_leader_is_named_and_its_records_follow_later(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster(nodes=3) as servers:
        with sync.connect(servers) as client:
            client.admin.create_topic("t", partitions=3, replication=1)
            with client.producer() as producer:
                for number in range(30):
                    producer.send("t", b"%d" % number, partition=number % 3)
            states = [each.state for each in client.admin.describe_topic("t").partitions]
        lost = next(each for each in states if each.leader == servers.running()[-1])
        servers.kill(lost.leader)
        found = page(servers, "t", "from=-50")
        assert [each["partition"] for each in found["unavailable"]] == [lost.partition]
        assert sorted(numbers(found["records"])) == [each for each in range(30) if each % 3 != lost.partition]
        monkeypatch.setattr(search, "LEADER_S", record_pages.LEADER_S)
        searched = json.loads(ask(servers, "/v1/topics/t/search?find=1"))
        assert [each["partition"] for each in searched["unavailable"]] == [lost.partition]
        offsets = sorted(int(each["value"]["data"]) for each in searched["records"])
        assert offsets == [each for each in range(30) if "1" in str(each) and each % 3 != lost.partition]
        assert (found["live"], searched["live"], searched["more"]) == (None, None, None)
        servers.start(lost.leader)
        rest = all_pages(servers, "t", "from=-50", found["next"])
        assert sorted(numbers(found["records"] + rest)) == list(range(30))
