"""Ordinary jobs with more topics, partitions, groups and entries than the bounds of lowered_bounds.py.

client/test_lowered_bounds.py runs them. To run one:
``python -m pytest -p tests.helpers.lowered_bounds tests/client/above_bounds.py -k queue``.
"""

import asyncio
import json
import sys
import urllib.request
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from datetime import timedelta
from importlib import import_module
from pathlib import Path
from typing import Any, get_args

import confluent_kafka
import msgspec
import pytest
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

import ottla.client as ottla
from ottla.broker.kafka.versions import ApiKey
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.administration.schemas import ask_registry
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol import frames
from ottla.protocol.ancestry import TIMELINES_MAX
from ottla.protocol.message import CLUSTER_PARTITIONS_MAX, TOPIC_PARTITIONS_MAX
from ottla.protocol.requests import Request
from ottla.streams import App
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.broker.kafka.node import Raw
from tests.helpers.lowered_bounds import LOWERED
from tests.helpers.polling import until, wait_until

NODES, REPLICAS = 3, 3
TOPICS = [f"topic-{number:02}" for number in range(14)]
WIDE, WIDTH = "topic-wide", 14
ALL = [*TOPICS, WIDE]
PARTITIONS = {*((topic, 0) for topic in TOPICS), *((WIDE, number) for number in range(WIDTH))}
SETTINGS: dict[str, Any] = {"kafka": True, "kafka_request_bytes_max": 300, "num_partitions": 1}


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    """A cluster with one record in each of PARTITIONS."""
    with cluster(NODES, **SETTINGS) as running, sync.connect(running) as client:
        for topic in ALL:
            client.admin.create_topic(topic, WIDTH if topic == WIDE else 1, REPLICAS)
        with client.producer(linger_ms=10_000, on_error="raise") as producer:
            for topic, number in PARTITIONS:
                producer.send_nowait(topic, f"{topic}-{number}".encode(), partition=number)
        yield running


@pytest.fixture(autouse=True)
def no_message_is_refused(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Retries can hide a refusal, since they happen to name fewer partitions."""
    refusals: list[str] = []
    name_field = frames._invalid_field

    def noted(header: Any, message_type: object, problem: str) -> str:
        refusals.append(problem + (field := name_field(header, message_type, problem)))
        return field

    monkeypatch.setattr(frames, "_invalid_field", noted)
    yield
    assert refusals == []


@pytest.fixture
async def client(servers: LocalCluster) -> AsyncIterator[ottla.Client]:
    async with ottla.connect(servers) as connected:
        yield connected


async def partitions_read(consumer: Any) -> set[tuple[str, int]]:
    found = set()
    async for record in consumer:
        found.add((record.topic, record.partition))
        if len(found) == len(PARTITIONS):
            break
    return found


async def committed(client: ottla.Client, group: str) -> dict[tuple[str, int], int | None]:
    described = await client.admin.describe_group(group)
    assert all(each.end == 1 for each in described.partitions)
    return {(each.topic, each.partition): each.committed for each in described.partitions}


def typed(servers: LocalCluster, capsys: pytest.CaptureFixture[str], line: str) -> Any:
    capsys.readouterr()
    assert run([*line.split(), "--servers", ",".join(servers), "-o", "json"]) == 0
    return json.loads(capsys.readouterr().out)


# --- the mechanism ----------------------------------------------------------------------------------------------------

REAL_LIMITS = {TOPIC_PARTITIONS_MAX, CLUSTER_PARTITIONS_MAX, 1_000_000, TIMELINES_MAX + 1, 1_000, 64, 32, 16}
"""Those of partitions, members, timelines, nodes, configs, replicas and standbys.

Users have the same as a topic's partitions.
"""


def test_the_bounds_are_lowered() -> None:
    for module, constants in LOWERED.items():
        assert {name: getattr(import_module(module), name) for name in constants} == constants


def test_each_list_of_a_request_has_a_lowered_bound_or_a_real_limit() -> None:
    lowered = {value for constants in LOWERED.values() for value in constants.values()}
    unvisited, seen = [("", each) for each in msgspec.inspect.multi_type_info(get_args(Request))], set()
    while unvisited:
        name, kind = unvisited.pop()
        if isinstance(kind, msgspec.inspect.StructType) and kind.cls not in seen:
            seen.add(kind.cls)
            unvisited += [(f"{kind.cls.__name__}.{field.name}", field.type) for field in kind.fields]
        elif isinstance(kind, msgspec.inspect.UnionType):
            unvisited += [(name, each) for each in kind.types]
        elif isinstance(kind, msgspec.inspect.CollectionType):
            assert (kind.max_length or 0) <= max(lowered) or kind.max_length in REAL_LIMITS, name
            unvisited.append((name, kind.item_type))


# --- the SDK ----------------------------------------------------------------------------------------------------------


async def test_a_consumer_without_a_group_reads_all_partitions(client: ottla.Client) -> None:
    async with client.consumer(pattern="topic-.*", start="earliest") as consumer:
        assert await partitions_read(consumer) == PARTITIONS
    async with client.consumer(WIDE) as consumer:
        assert len([record async for record in consumer.read_to_end()]) == WIDTH


async def test_long_polls_leave_buffer_space_for_all_partitions(client: ottla.Client) -> None:
    options = {"prefetch_bytes": 1 << 20, "max_wait_ms": 3_600_000}
    await client.admin.create_topic("quiet", WIDTH, REPLICAS)
    async with client.producer() as producer, client.consumer("quiet", start="earliest", **options) as consumer:
        await producer.send("quiet", b"last", partition=WIDTH - 1)
        assert (await anext(aiter(consumer))).partition == WIDTH - 1


@pytest.mark.parametrize("protocol", ["consumer", "classic"])
@pytest.mark.parametrize("subscription", [{"topic": ALL}, {"pattern": "topic-.*"}], ids=["names", "pattern"])
async def test_a_member_reads_and_commits_all_partitions(
    client: ottla.Client, protocol: str, subscription: dict[str, Any]
) -> None:
    group, topics = f"{protocol}-{next(iter(subscription))}", [subscription["topic"]] if "topic" in subscription else []
    options = {"group": group, "protocol": protocol, "pattern": subscription.get("pattern"), "start": "earliest"}
    async with client.consumer(*topics, **options) as consumer:
        assert await partitions_read(consumer) == PARTITIONS
        assert await consumer.end_offsets() == dict.fromkeys(PARTITIONS, 1)
        await consumer.commit()
    assert await committed(client, group) == dict.fromkeys(PARTITIONS, 1)


def test_a_blocking_member_does_so_too(servers: LocalCluster) -> None:
    with sync.connect(servers) as client, client.consumer(ALL, group="blocking", start="earliest") as consumer:
        records = iter(consumer)
        assert {(each.topic, each.partition) for each in (next(records) for _ in PARTITIONS)} == PARTITIONS
        consumer.commit()
        assert client.admin.describe_group("blocking").lag == 0


async def test_a_transaction_writes_and_commits_many_partitions(client: ottla.Client) -> None:
    await client.admin.create_topic("copies", WIDTH, REPLICAS)
    async with client.consumer(ALL, group="copier", start="earliest", auto_commit=False) as consumer:
        await partitions_read(consumer)
        async with client.transaction("copier", consumer=consumer) as transaction:
            for number in range(WIDTH):
                await transaction.send("copies", b"copy", partition=number)
    async with client.consumer("copies", start="earliest") as copies:
        records = aiter(copies)
        assert {(await anext(records)).partition for _ in range(WIDTH)} == set(range(WIDTH))
    await until(lambda: committed(client, "copier"), accept=lambda found: found == dict.fromkeys(PARTITIONS, 1))


async def test_a_queue_of_many_topics_delivers_and_acknowledges_all_jobs(client: ottla.Client) -> None:
    async with client.queue(ALL, group="workers", start="earliest") as queue:
        jobs = [await queue.take() for _ in PARTITIONS]
        await asyncio.gather(*(job.ack() for job in jobs))
    assert {(job.topic, job.partition) for job in jobs} == PARTITIONS
    assert (await client.admin.describe_queue(WIDE, "workers")).waiting == 0
    await until(lambda: committed(client, "workers"), accept=lambda found: found == dict.fromkeys(PARTITIONS, 1))
    await client.admin.set_offsets("workers", "earliest")
    assert await client.admin.delete_offsets("workers", ALL) == dict.fromkeys(PARTITIONS, 0)


async def test_admin_requests_name_all_partitions(client: ottla.Client) -> None:
    admin = client.admin
    assert len(await admin.set_offsets("reset", "latest", topics=ALL)) == len(PARTITIONS)
    assert await admin.delete_offsets("reset", ALL) == dict.fromkeys(PARTITIONS, 1)
    assert len((await admin.undo_offsets("reset")).changes) == len(PARTITIONS)
    assert [each.end_offset for each in (await admin.describe_topic(WIDE)).partitions] == [1] * WIDTH
    assert await admin.offsets_for_time(WIDE, 0) == dict.fromkeys(range(WIDTH), 0)
    states = await admin.replica_states(topic for topic in await admin.list_topics() if topic.name in ALL)
    assert {key for key, replicas in states.items() if any(each.log_end == 1 for each in replicas)} == PARTITIONS
    elected = await admin.elect_leaders(PARTITIONS)
    assert elected.changed + len(elected.failed) == len(PARTITIONS)  # "failed" also has those with the right leader
    assert not (await admin.unpin_partitions(PARTITIONS)).failed
    await admin.create_topic("trimmed", WIDTH, REPLICAS)
    assert len(await admin.delete_records("trimmed", dict.fromkeys(range(WIDTH), 0))) == WIDTH


# --- Kafka clients, which do not split their requests -----------------------------------------------------------------


@pytest.mark.parametrize("protocol", ["consumer", "classic"])
def test_a_kafka_consumer_reads_and_commits_all_partitions(servers: LocalCluster, protocol: str) -> None:
    config = {"bootstrap.servers": ",".join(servers.kafka_servers), "auto.offset.reset": "earliest"}
    consumer = confluent_kafka.Consumer({**config, "group.id": f"kafka-{protocol}", "group.protocol": protocol})
    found: set[tuple[str, int]] = set()

    def has_read_all() -> bool:
        for message in consumer.consume(len(PARTITIONS), 0.05):
            assert message.error() is None
            found.add((message.topic(), message.partition()))
        return found == PARTITIONS

    try:
        consumer.subscribe(ALL)
        wait_until(has_read_all)
        consumer.commit(asynchronous=False)
        assert [each.offset for each in consumer.committed(consumer.assignment())] == [1] * len(PARTITIONS)
    finally:
        consumer.close()


def test_a_kafka_producer_writes_many_partitions_in_one_request(servers: LocalCluster) -> None:
    schema = request_class(ApiKey.PRODUCE, 9)
    topic = inner(schema, "topic_data")
    partition = inner(topic, "partition_data")(index=0, records=None)  # each is refused, so the topics stay as they are
    topics = tuple(topic(name=name, partition_data=(partition,)) for name in ALL)
    with Raw(servers.kafka_servers[0]) as connection:
        response = connection.ask(schema(acks=1, timeout=timedelta(seconds=30), topic_data=topics))
    assert [each.name for each in response.responses] == ALL


def test_a_kafka_admin_client_names_all_topics(servers: LocalCluster) -> None:
    admin = AdminClient({"bootstrap.servers": ",".join(servers.kafka_servers)})
    wanted = {confluent_kafka.TopicPartition(*key): OffsetSpec.latest() for key in PARTITIONS}
    assert [each.result().offset for each in admin.list_offsets(wanted).values()] == [1] * len(PARTITIONS)
    described = admin.describe_topics(confluent_kafka.TopicCollection(ALL))
    assert sum(len(each.result().partitions) for each in described.values()) == len(PARTITIONS)


def test_a_kafka_admin_client_deletes_many_topics(servers: LocalCluster) -> None:
    admin, names = AdminClient({"bootstrap.servers": ",".join(servers.kafka_servers)}), [f"old{n}" for n in range(5)]
    assert [each.result() for each in admin.create_topics([NewTopic(name, 1) for name in names]).values()] == [None] * 5
    failures = {name: each.exception() for name, each in admin.delete_topics([*names, "none"]).items()}
    assert [name for name, error in failures.items() if error is not None] == ["none"]
    wait_until(lambda: admin.list_topics().topics.keys().isdisjoint(names))


# --- commands, Streams and Connect ------------------------------------------------------------------------------------


async def prepare_listings(client: ottla.Client) -> None:
    for number, topic in enumerate(TOPICS[:5]):
        await client.admin.set_offsets(f"listed-{number}", "earliest", topics=topic)
        await client.admin.grant(f"user-{number}", "consume", topic, groups="listed")
        for fields in ([], [{"name": "a", "type": "int", "default": 0}]):
            schema = json.dumps({"type": "record", "name": f"R{number}", "fields": fields})
            await ask_registry(client.cluster, "POST", "subjects", f"s{number}", "versions", body={"schema": schema})


async def test_the_listing_commands_show_everything(
    servers: LocalCluster, client: ottla.Client, capsys: pytest.CaptureFixture[str]
) -> None:
    await prepare_listings(client)

    async def listed(line: str) -> Any:
        return await asyncio.to_thread(typed, servers, capsys, line)

    assert {row["subject"]: row["versions"] for row in await listed("schema ls")} == {f"s{n}": [1, 2] for n in range(5)}
    assert {row["name"] for row in await listed("topic ls")} >= set(ALL)
    assert {row["group"] for row in await listed("group ls")} >= {f"listed-{number}" for number in range(5)}
    assert len(await listed("acl ls")) == len(await client.admin.list_acls()) > 5
    assert len((await listed(f"topic show {WIDE}"))["partitions"]) == WIDTH
    for line in ("status", "queue ls", "txn ls", "partition ls", "doctor"):
        assert "array" not in json.dumps(await listed(line)), "no finding is about the bound of a list"


def test_consume_reads_all_topics_of_a_pattern_a_few_at_a_time(
    servers: LocalCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    open_consumers, keep = [], ottla.Client._keep

    def counted(client: ottla.Client, consumer: Any) -> None:
        keep(client, consumer)
        open_consumers.append(len(client._consumers))

    monkeypatch.setattr(ottla.Client, "_keep", counted)
    capsys.readouterr()
    assert not run(["consume", "--pattern", "topic-.*", "--servers", ",".join(servers.servers)])
    printed = capsys.readouterr().out
    assert all(f"{topic}-{number}" in printed for topic, number in PARTITIONS)
    assert max(open_consumers) == 2


def test_the_rest_api_has_the_lag_of_all_topics_and_groups(servers: LocalCluster) -> None:
    def get(path: str) -> Any:
        with urllib.request.urlopen(f"http://{servers.servers[0]}/v1/{path}") as response:
            return json.load(response)

    def lags() -> dict[str, int]:
        return {row["group"]: row["lag"] for row in get("group-lags")["groups"] if row["group"].startswith("behind")}

    groups = [f"behind-{number}" for number in range(3)]
    with sync.connect(servers) as client:
        for group in groups:
            client.admin.set_offsets(group, "earliest", topics=ALL)
    wait_until(lags, accept=lambda found: found == dict.fromkeys(groups, len(PARTITIONS)))
    rows = get("topics?match=topic-&sort=-lag")["topics"]
    assert rows[0]["topic"] == WIDE
    of_last = {row["topic"]: each["lag"] for row in rows for each in row["groups"] if each["group"] == groups[-1]}
    assert of_last == {**dict.fromkeys(TOPICS, 1), WIDE: WIDTH}


async def test_a_streams_application_has_many_tasks(
    servers: LocalCluster, client: ottla.Client, tmp_path: Path
) -> None:
    await client.admin.create_topic("counted", WIDTH, REPLICAS)
    app = App("counter")
    app.stream(WIDE, value=str).key_by(lambda value: value, key=str).count("counts").map(str).to("counted")
    serving = asyncio.create_task(app.serve(",".join(servers), data=str(tmp_path)))
    try:
        async with client.consumer("counted", start="earliest") as consumer:
            records = aiter(consumer)
            assert len({(await anext(records)).key for _ in range(WIDTH)}) == WIDTH
        await until(lambda: client.admin.describe_group("counter"), accept=lambda group: group.lag == 0)
    finally:
        serving.cancel()
        with suppress(asyncio.CancelledError):
            await serving


async def test_a_connector_reads_many_topics(servers: LocalCluster, client: ottla.Client, tmp_path: Path) -> None:
    file = tmp_path / "sink.toml"
    file.write_text(f'[all]\nuse = "files-sink"\ntopics = {json.dumps(ALL)}\ndirectory = "{tmp_path}/out"\n')
    # The process imports the plugin first, so that it has the lowered bounds, too.
    program = "import sys, tests.helpers.lowered_bounds; from ottla.cli.main import run; sys.exit(run(sys.argv[1:]))"
    words = ["connect", "run", str(file), "--servers", ",".join(servers)]
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", program, *words)
    try:
        await until(lambda: sum(each.stat().st_size > 0 for each in tmp_path.glob("out/topic-*")) == len(PARTITIONS))
    finally:
        process.terminate()
        await process.wait()


async def test_a_backup_is_restored(servers: LocalCluster, client: ottla.Client, tmp_path: Path) -> None:
    await prepare_listings(client)
    await client.admin.set_offsets("restored", "latest", topics=ALL)
    assert await asyncio.to_thread(run, ["backup", "create", str(tmp_path), "--servers", ",".join(servers)]) == 0
    async with cluster(NODES, **SETTINGS) as other, ottla.connect(other) as restored:
        line = ["backup", "restore", str(tmp_path), "--yes", "--servers", ",".join(other)]
        assert await asyncio.to_thread(run, line) == 0
        assert await committed(restored, "restored") == dict.fromkeys(PARTITIONS, 1)
        assert await restored.admin.list_acls() == await client.admin.list_acls()
        assert len(await ask_registry(restored.cluster, "GET", "subjects")) == 5


# --- replication ------------------------------------------------------------------------------------------------------


async def test_a_follower_returns_to_all_its_partitions(servers: LocalCluster, client: ottla.Client) -> None:
    async def isr_sizes() -> set[int]:
        topics = await client.admin.list_topics()
        return {len(state.isr) for topic in topics if topic.name in ALL for state in topic.partitions}

    await asyncio.to_thread(servers.kill, NODES)
    await until(isr_sizes, accept=lambda sizes: sizes == {REPLICAS - 1})
    await asyncio.to_thread(servers.start, NODES)
    await until(isr_sizes, accept=lambda sizes: sizes == {REPLICAS})
