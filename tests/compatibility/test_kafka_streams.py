"""Java's Kafka Streams: a word count of two programs, of which one is killed."""

import dataclasses
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from kio.schema.streams_group_heartbeat.v0.request import CopartitionGroup, TaskIds, TopicInfo, Topology

from ottla.broker.kafka.versions import ApiKey
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw
from tests.broker.kafka.streams_member import heartbeat, subtopology

from .conftest import KAFKA, note
from .registry import CACHE, WORD_COUNT
from .target import Target, running

pytestmark = [
    pytest.mark.processes,
    pytest.mark.nightly,
    pytest.mark.xdist_group("streams"),
    pytest.mark.skipif(WORD_COUNT is None, reason="Kafka Streams is not installed"),
]
PARTITIONS = 2
TASKS = 2 * PARTITIONS
SESSIONS = {
    "group.streams.session.timeout.ms": 6_000,
    "group.streams.heartbeat.interval.ms": 500,
    "group.streams.initial.rebalance.delay.ms": 1_000,
    "group.streams.num.standby.replicas": 1,
}
LIMITS = {"group.streams.min.session.timeout.ms": 1_000, "group.streams.min.heartbeat.interval.ms": 100}
LINES = [f"all line{n % 20} word{n}" for n in range(400)]
TIMEOUT_S = 120.0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    with running(tmp_path_factory.mktemp("streams"), KAFKA, settings=SESSIONS, of_kafka=LIMITS) as target:
        yield target


class Program:
    """One process of the word count. Each line of its output has the numbers of its tasks."""

    def __init__(self, directory: Path, source: str, sink: str, **settings: str) -> None:
        assert WORD_COUNT is not None
        directory.mkdir()
        given = [f"{name.replace('_', '.')}={value}" for name, value in settings.items()]
        with (directory / "log").open("wb") as log:
            self._process = subprocess.Popen(
                (*WORD_COUNT, source, sink, f"state.dir={directory}", *given),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        self._log = directory / "log"

    def until(self, active: int, standby: int | None = None) -> None:
        """Wait until it runs so many tasks."""
        assert self._process.stdout is not None
        reported = []
        for line in self._process.stdout:
            reported.append(line.strip())
            state, *counts = line.split()
            if state == "RUNNING" and int(counts[0]) == active and standby in (None, int(counts[1])):
                return
        raise AssertionError(f"it ended after {reported}:\n{self._log.read_text()[-3000:]}")

    def kill(self) -> None:
        with self._process:  # closes its pipes, and waits
            self._process.kill()

    def stop(self) -> None:
        self._process.communicate("\n", timeout=TIMEOUT_S)
        assert self._process.returncode == 0, self._log.read_text()[-3000:]


def topology(*parts: Any) -> Topology:
    return Topology(epoch=0, subtopologies=parts)


def topic(name: str, partitions: int = 0) -> TopicInfo:
    return TopicInfo(name=name, partitions=partitions, replication_factor=-1, topic_configs=())


def coordinator(target: Target, group: str) -> Any:
    """Return the id, host and port of the group's coordinator."""
    find = request_class(ApiKey.FIND_COORDINATOR, 2)(key=group, key_type=0)
    with Raw(target.servers.split(",")[0]) as raw:
        while (found := raw.ask(find)).error_code:
            pass
    return found


class Member:
    """A member of a new group, whose requests are built by hand."""

    def __init__(self, target: Target) -> None:
        self.group = target.name("app")
        found = coordinator(target, self.group)
        self._address = f"{found.host}:{found.port}"

    def join(self, *parts: Any, **changes: Any) -> tuple[int, list[int]]:
        """Return the error code, and the codes of the statuses."""
        request = dataclasses.replace(heartbeat(0, topology=topology(*parts)), group_id=self.group, **changes)
        with Raw(self._address) as raw:
            while (response := raw.ask(request)).error_code in (14, 15, 16):
                pass
        return response.error_code, sorted(status.status_code for status in response.status or ())


def test_the_responses_to_a_member_that_joins_are_those_of_apache_kafka(cluster: Target) -> None:
    two, three = cluster.topic(partitions=2), cluster.topic(partitions=3)
    left, right, store = (cluster.name(name) for name in ("left", "right", "store"))
    delayed = 5
    both = CopartitionGroup(source_topics=(0, 1))
    of_repartition = CopartitionGroup(repartition_source_topics=(0, 1))
    reads_two = subtopology("0", source_topics=(two,))
    joined = (
        subtopology("0", source_topics=(two,), repartition_sink_topics=(left,)),
        subtopology("1", source_topics=(three,), repartition_sink_topics=(right,)),
        subtopology(
            "2",
            repartition_source_topics=(topic(left), topic(right)),
            state_changelog_topics=(topic(store),),
            copartition_groups=(of_repartition,),
        ),
    )
    loop = subtopology("0", repartition_source_topics=(topic(left),), repartition_sink_topics=(left,))
    found = [
        Member(cluster).join(reads_two),
        Member(cluster).join(subtopology("0", source_topics=(cluster.name("missing"),))),
        Member(cluster).join(subtopology("0", source_topics=(two, three), copartition_groups=(both,))),
        Member(cluster).join(*joined),
        Member(cluster).join(loop),
        Member(cluster).join(subtopology("0", source_topics=("a b",))),
        Member(cluster).join(subtopology("0", source_topics=("__consumer_offsets",))),
        Member(cluster).join(subtopology("0", source_topics=(two,), state_changelog_topics=(topic(store, 2),))),
        Member(cluster).join(reads_two, member_id=""),
        Member(cluster).join(reads_two, topology=None),
        Member(cluster).join(reads_two, active_tasks=(TaskIds(subtopology_id="0", partitions=(0,)),)),
    ]
    assert found == [
        (0, [delayed]),
        (0, [1, delayed]),
        (0, [2, delayed]),
        (0, [3, delayed]),
        *[(130, [])] * 4,
        *[(42, [])] * 3,
    ]
    for name in (left, right, store):
        cluster.until_known(name)
    topics = AdminClient(cluster.librdkafka).list_topics(timeout=TIMEOUT_S).topics
    assert {len(topics[name].partitions) for name in (left, right, store)} == {3}


def write(target: Target, topic: str, lines: list[str]) -> None:
    producer = Producer(target.librdkafka)
    for number, line in enumerate(lines):
        producer.produce(topic, line, partition=number % PARTITIONS)
    assert producer.flush(TIMEOUT_S) == 0


def read_until(target: Target, topic: str, expected: Counter[str]) -> list[tuple[str, int]]:
    """Return the counts in their order, up to the last expected one."""
    consumer = Consumer({**target.librdkafka, "group.id": "none", "isolation.level": "read_committed"})
    consumer.assign([TopicPartition(topic, number, 0) for number in range(PARTITIONS)])
    found: list[tuple[str, int]] = []
    missing = dict(expected)
    while missing:
        message = consumer.poll(TIMEOUT_S)
        assert message is not None, f"{len(missing)} words do not reach their counts: {list(missing.items())[:5]}"
        assert message.error() is None
        word, count = message.key().decode(), int.from_bytes(message.value())
        found.append((word, count))
        if count >= missing.get(word, count + 1):
            del missing[word]
    consumer.close()
    return found


def test_words_are_counted_once_though_the_coordinator_is_killed(cluster: Target, tmp_path: Path) -> None:
    source, sink = cluster.topic(partitions=PARTITIONS), cluster.topic(partitions=PARTITIONS)
    app = cluster.name("words")
    settings = {**cluster.java, "application_id": app, "group_protocol": "streams"}
    write(cluster, source, LINES[:200])
    program = Program(tmp_path / "one", source, sink, **settings, processing_guarantee="exactly_once_v2")
    try:
        program.until(TASKS)
        read_until(cluster, sink, Counter(word for line in LINES[:200] for word in line.split()))
        killed = coordinator(cluster, app).node_id
        cluster.kill(killed)
        write(cluster, source, LINES[200:])
        expected = Counter(word for line in LINES for word in line.split())
        found = read_until(cluster, sink, expected)
        assert sorted(found) == sorted((word, n) for word in expected for n in range(1, expected[word] + 1))
        cluster.bring_back(killed)
        program.stop()
    finally:
        program.kill()


@pytest.mark.parametrize(
    ("protocol", "guarantee"),
    [("streams", "at_least_once"), ("streams", "exactly_once_v2"), ("classic", "exactly_once_v2")],
)
def test_words_are_counted_though_a_program_is_killed(
    cluster: Target, tmp_path: Path, protocol: str, guarantee: str
) -> None:
    what = f"{streams_version()} (group.protocol={protocol}, {guarantee})"
    row = {"client": "Kafka Streams", "version": what, "case": "app", "params": {}}
    try:
        count_words(cluster, tmp_path, protocol, guarantee)
    except BaseException:
        note(**row, outcome="failed")
        raise
    note(**row, outcome="passed")


def streams_version() -> str:
    assert CACHE is not None
    [jar] = (CACHE / "streams" / "jars").glob("kafka-streams-*.jar")
    return jar.stem.removeprefix("kafka-streams-")


def count_words(cluster: Target, tmp_path: Path, protocol: str, guarantee: str) -> None:
    source, sink = cluster.topic(partitions=PARTITIONS), cluster.topic(partitions=PARTITIONS)
    settings = {
        **cluster.java,
        "application_id": cluster.name("words"),
        "group_protocol": protocol,
        "processing_guarantee": guarantee,
    }
    if protocol == "classic":
        settings |= {"session_timeout_ms": "6000", "heartbeat_interval_ms": "500"}
    write(cluster, source, LINES[:200])
    programs = [Program(tmp_path / name, source, sink, **settings) for name in ("one", "two")]
    try:
        for program in programs:
            program.until(TASKS // 2, PARTITIONS // 2 if protocol == "streams" else None)
        read_until(cluster, sink, Counter(word for line in LINES[:200] for word in line.split()))
        write(cluster, source, LINES[200:300])
        programs[0].kill()
        write(cluster, source, LINES[300:])
        programs[1].until(TASKS)
        expected = Counter(word for line in LINES for word in line.split())
        found = read_until(cluster, sink, expected)
        if guarantee == "exactly_once_v2":
            assert sorted(found) == sorted((word, n) for word in expected for n in range(1, expected[word] + 1))
        programs[1].stop()
    finally:
        for program in programs:
            program.kill()
