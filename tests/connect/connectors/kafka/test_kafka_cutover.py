"""kafka-source and `ottla connect cutover` name what stays behind. An Ottla node stands in for Kafka."""

import asyncio
import re
from concurrent.futures import Future
from contextlib import aclosing, asynccontextmanager, closing

import pytest

from ottla.cli.connect.cutover import cut_over
from ottla.client import ConfigError, OttlaError, connect
from ottla.client.testing import cluster
from ottla.connect.configuration import read_file
from ottla.connect.model import CaughtUp
from ottla.connect.run import make_task
from ottla.connect.tasks.encoding import unit_key
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore, change_positions, read_positions
from tests.connect.connectors.kafka.foreign_cluster import confluent
from tests.helpers.polling import until, while_running

pytestmark = pytest.mark.slow

SOURCE, CUTOVER = (f"ottla.connect.connectors.kafka.{name}" for name in ("source", "cutover"))
COMPACTED = {"cleanup.policy": "compact"}


@pytest.fixture(scope="module")
def clusters():
    with cluster(kafka=True, log_cleaner_backoff_ms=50) as old, cluster() as new:
        yield old, new


@pytest.fixture
async def move(clusters, tmp_path, capsys):
    async with connect(clusters[0]) as old, connect(clusters[1]) as new:
        await new.admin.create_topic("connect-offsets", partitions=1, config=COMPACTED)
        yield Move(clusters, old, new, tmp_path / "old.toml", capsys)
        for client in (old, new):
            for group in (await client.admin.list_groups()).groups:
                await client.admin.delete_group(group.group_id)
            for topic in await client.admin.list_topics(current=True):
                if not topic.name.startswith("__"):
                    await client.admin.delete_topic(topic.name)


class Move:
    """Two clusters, and a source that copies one into the other."""

    def __init__(self, clusters, old, new, file, capsys):
        self.old, self.new, self.file, self._capsys = old, new, file, capsys
        self.kafka, self.servers = clusters[0].kafka_servers[0], clusters[1].servers[0]
        self.configure()

    def configure(self, more="", patterns='["*"]'):
        source = f'[old]\nuse = "kafka-source"\nservers = "{self.kafka}"\npatterns = {patterns}\n'
        self.file.write_text(f'{source}options = ["fetch.wait.max.ms=10"]\n{more}')

    async def create(self, topic, values="", partitions=1, config=None):
        await self.old.admin.create_topic(topic, partitions=partitions, config=config)
        for partition in range(partitions):
            await send(self.old, topic, values, partition)

    async def commit(self, group, topic, offset):
        await self.old.admin.set_offsets(group, {(topic, 0): offset})

    @asynccontextmanager
    async def running(self):
        """Run the source. The block begins when it has caught up."""
        task = make_task(self.new, read_file(self.file)[0], ClusterOffsetStore(self.new, "old"))
        work = asyncio.create_task(task.run())
        try:
            await until(while_running(work, lambda: task.is_idle))
            yield
        finally:
            work.cancel()
            await asyncio.wait([work])

    async def copy(self):
        async with self.running():
            pass

    async def change_position(self, topic, change):
        [(unit, position)] = await read_positions(self.new, "old")
        change(position[topic])
        await change_positions(self.new, "old", {unit_key("old", unit): position})

    async def replace_history(self, topic, values, config=None):
        """Give a topic other records, as if Kafka had lost some. For the source, it keeps its id."""
        await self.old.admin.delete_topic(topic)
        await self.create(topic, values, config=config)
        await self.change_position(topic, lambda position: position.pop("id"))

    async def cutover(self, *groups, fails=False):
        """Return the output of the command, with its error."""
        self._capsys.readouterr()
        error = None
        try:
            await asyncio.to_thread(cut_over, str(self.file), list(groups), self.servers, yes=True)
        except OttlaError as raised:
            error = raised
        output = f"{self._capsys.readouterr().err}{error or ''}"
        assert (error is not None) == fails, output
        return output

    async def groups(self):
        return [group.group_id for group in (await self.new.admin.list_groups()).groups]


async def send(client, topic, values, partition=0):
    """Send a record for each letter, which is also its key. A capital is the tombstone of its letter."""
    async with client.producer() as producer:
        for each in values:
            value = None if each.isupper() else each.encode()
            await producer.send(topic, value, key=each.lower().encode(), partition=partition)


async def keys_of(client, topic):
    async with client.consumer(topic) as consumer:
        return "".join([record.key.decode() async for record in consumer.read_to_end()])


async def test_a_complete_move_names_what_only_a_mirror_brings(move, caplog):
    await move.create("orders", "abcde")
    await move.create("stamped", "a", config={"message.timestamp.type": "LogAppendTime"})
    await move.old.admin.delete_records("orders", {0: 1})
    await move.commit("billing", "orders", 3)
    await move.copy()
    output = await move.cutover()
    for text in ("ottla schema copy", "users, ACLs and quotas", "checkpoints", "ottla mirror run --from"):
        assert text in output
        assert text in caplog.text
    assert "billing: orders-0 resumes at 2\n" in output
    assert "old has reached the end of all its topics" in output
    assert "ottla topic set stamped message.timestamp.type=LogAppendTime" in output
    assert "deleted old records of orders. The source does not follow DeleteRecords" in output
    assert not re.search("hidden|were compared|from Kafka's without: ottla topic set orders", output)


async def test_a_repeated_cutover_rewinds_no_group(move):
    await move.create("orders", "abcde")
    await move.commit("billing", "orders", 2)
    await move.copy()
    await move.cutover()
    await move.new.admin.set_offsets("billing", {("orders", 0): 4})
    await move.commit("audit", "orders", 1)
    for groups in ((), ("billing",)):
        assert "billing is at offset 4 of orders-0 here, beyond 2" in await move.cutover(*groups, fails=True)
    for group, offset in (("billing", 4), ("audit", 1)):
        assert (await move.new.admin.describe_group(group)).partitions[0].committed == offset
    await move.new.admin.delete_group("billing")
    assert "billing: orders-0 resumes at 2\n" in await move.cutover("billing")


async def test_a_coordinator_that_loads_is_waited_for(move, monkeypatch):
    await move.create("orders", "ab")
    await move.commit("billing", "orders", 1)
    await move.copy()
    loading = confluent.KafkaError(confluent.KafkaError.COORDINATOR_LOAD_IN_PROGRESS)
    refused = []

    def refuse_once(name, names):
        real = getattr(confluent.admin.AdminClient, name)

        def call(*arguments, **options):
            if name in refused:
                return real(*arguments, **options)
            refused.append(name)
            future = Future()
            if names:
                future.set_exception(confluent.KafkaException(loading))
                return dict.fromkeys(names, future)
            future.set_result(confluent.admin.ListConsumerGroupsResult([], [loading]))
            return future

        monkeypatch.setattr(confluent.admin.AdminClient, name, call)

    refuse_once("list_consumer_groups", [])
    refuse_once("list_consumer_group_offsets", ["billing"])
    refuse_once("describe_consumer_groups", ["billing"])
    assert "billing: orders-0 resumes at 1" in await move.cutover()
    assert len(refused) == 3


async def test_a_share_group_is_named(move):
    await move.create("jobs", "ab")
    await move.commit("audit", "jobs", 2)
    async with move.old.queue("jobs", group="workers") as queue:
        await (await queue.take()).ack()
    await move.copy()
    output = await move.cutover(fails=True)
    assert re.search(r"workers is a share group.*ottla mirror run", output)
    assert await move.groups() == ["audit"]
    await move.cutover("audit")


async def test_a_streams_group_is_moved_only_by_name(move, monkeypatch):
    async def groups_of(source):
        return {"counts": False}

    monkeypatch.setattr(f"{CUTOVER}.groups_of", groups_of)
    await move.create("words", "ab")
    await move.commit("counts", "words", 1)
    await move.copy()
    assert "counts is a streams group" in await move.cutover(fails=True)
    assert "counts: words-0 resumes at 1" in await move.cutover("counts")


@pytest.mark.parametrize(
    ("config", "before"), [(None, "ab"), (None, ""), (COMPACTED, "ab")], ids=["between", "first", "compacted"]
)
async def test_a_group_does_not_skip_the_records_of_an_early_producer(move, config, before):
    await move.create("orders", before, config=config)
    await move.copy()
    await send(move.new, "orders", "xy")
    await send(move.old, "orders", "cd")
    await move.commit("billing", "orders", len(before) + 2)
    await move.copy()
    assert "the target partition orders-0 differs" in await move.cutover(fails=True)
    assert await move.groups() == []


async def test_a_comparison_of_only_the_last_records_is_named(move, monkeypatch):
    monkeypatch.setattr(f"{CUTOVER}.COMPARED", 0)
    monkeypatch.setattr(f"{CUTOVER}.COMPARED_MIN", 2)
    monkeypatch.setattr(f"{CUTOVER}.OFFSETS_AT_ONCE", 1)
    await move.create("orders", "abcde", partitions=2)
    await move.commit("billing", "orders", 1)
    await move.copy()
    output = await move.cutover()
    assert "Only the last 2 offsets of each partition of orders were compared" in output
    assert "orders-0 resumes at 1" in output


async def test_what_is_not_copied_is_named_without_a_group(move):
    for topic in ("orders", "late", "done"):
        await move.create(topic, "ab")
    await move.commit("billing", "done", 2)
    assert "has copied nothing yet" in await move.cutover(fails=True)
    await move.copy()
    await move.create("refunds", "a")
    await move.old.admin.grow_topic("orders", 2)
    await send(move.old, "late", "c")
    output = await move.cutover(fails=True)
    for text in ("refunds is not copied", "orders-1 is not copied", "late-0 is copied only up to offset 2 of 3"):
        assert text in output
    assert "reached the end" not in output
    assert await move.groups() == ["billing"]
    await move.cutover("billing")


async def test_a_group_with_a_member_in_kafka_is_refused(move):
    await move.create("orders", "ab")
    await move.commit("billing", "orders", 1)
    await move.copy()
    async with move.old.consumer("orders", group="billing", auto_commit=False) as consumer:
        await anext(aiter(consumer))
        assert "billing still has consumers in Kafka" in await move.cutover(fails=True)
    assert await move.groups() == []


async def test_a_group_that_commits_without_members_is_refused(move, monkeypatch):
    from ottla.connect.connectors.kafka.positions import scan

    def scan_and_commit(*arguments):
        scan(*arguments)
        with closing(confluent.Consumer({"bootstrap.servers": move.kafka, "group.id": "job"})) as consumer:
            consumer.commit(offsets=[confluent.TopicPartition("orders", 0, 2)], asynchronous=False)

    monkeypatch.setattr(f"{CUTOVER}.scan", scan_and_commit)
    await move.create("orders", "ab")
    await move.commit("job", "orders", 1)
    await move.copy()
    assert "job still has consumers in Kafka" in await move.cutover(fails=True)


async def test_a_changed_setting_and_the_records_that_it_has_cost_are_named(move, monkeypatch, caplog):
    monkeypatch.setattr(f"{SOURCE}.REFRESH_S", 0.05)
    await move.create("books", "abc", config={"retention.ms": 70_000_000})
    command = "ottla topic set books retention.ms=-1"
    async with move.running():
        await move.old.admin.alter_topic_config("books", {"retention.ms": -1})
        await until(lambda: command in caplog.text)
    await move.new.admin.delete_records("books", {0: 2})
    output = await move.cutover()
    assert command in output
    assert "The target partition books-0 lacks at least 2 of Kafka's records" in output


@pytest.mark.parametrize("config", [None, COMPACTED], ids=["plain", "compacted"])
async def test_a_log_that_was_truncated_and_has_grown_again_stops_the_source(move, config):
    await move.create("orders", "abc", config=config)
    await move.copy()
    await move.replace_history("orders", "axyz", config)
    with pytest.raises(ConfigError, match="orders-0 has diverged"):
        await move.copy()
    assert "orders-0 has diverged" in await move.cutover(fails=True)
    await move.new.admin.delete_topic("orders")
    await move.copy()
    assert await keys_of(move.new, "orders") == "axyz"


async def test_an_excluded_topic_holds_up_no_other(move):
    await move.create("orders", "abc")
    await move.copy()
    await move.replace_history("orders", "x")
    await move.create("other", "a")
    move.configure(patterns='["*", "!ord*"]')
    await move.copy()
    assert await keys_of(move.new, "other") == "a"
    assert "old does not copy orders" in await move.cutover()


async def test_an_exclusion_must_match_at_the_first_start(move):
    await move.create("orders", "a")
    await move.create("salaries", "b")
    for entry in ("salary", "Sal*"):
        move.configure(patterns=f'["*", "!{entry}"]')
        with pytest.raises(ConfigError, match=r"matches nothing.* salaries"):
            await move.copy()
    move.configure(patterns='["*", "!salaries"]')
    await move.copy()
    await move.old.admin.delete_topic("salaries")
    await send(move.old, "orders", "c")
    await move.copy()
    assert await keys_of(move.new, "orders") == "ac"


async def test_a_position_that_an_earlier_release_has_advanced_continues(move):
    await move.create("orders", "a")
    await move.copy()
    await send(move.old, "orders", "bc")
    await move.change_position("orders", lambda position: position.update({"0": 2}))
    await move.copy()
    assert await keys_of(move.new, "orders") == "ac"


async def test_a_tombstone_that_was_removed_meanwhile_stops_the_source(move, caplog):
    config = COMPACTED | {"segment.ms": 1, "delete.retention.ms": 1, "min.cleanable.dirty.ratio": 0.001}
    await move.create("users", "abc", config=config)
    await move.copy()
    await send(move.old, "users", "d")
    await move.copy()  # an offset without a record is needed, too
    await send(move.old, "users", "B")

    async def is_removed():
        await send(move.old, "users", "x")
        return "b" not in await keys_of(move.old, "users")

    await until(is_removed, interval_s=0.1)
    with pytest.raises(ConfigError, match=r"users-0 was not copied for longer than its delete\.retention\.ms"):
        await move.copy()
    move.configure("skip_deleted = true")
    await move.copy()
    assert "may have removed tombstones" in caplog.text
    assert "The target partition users-0 has records that Kafka does not have" in await move.cutover()


async def test_a_gap_is_no_tombstone_if_the_source_had_caught_up_within_the_retention(move):
    await move.create("users", "a", config=COMPACTED)
    await move.copy()
    await move.change_position("users", lambda position: position.update(read_ms=1))
    async with move.running():

        async def time_ms():
            return (await read_positions(move.new, "old"))[0][1]["users"]["read_ms"]

        await until(time_ms, accept=lambda found: found > 1, interval_s=0.1)
    async with move.old.transaction("writer") as transaction:
        await transaction.send("users", b"b", key=b"b")
    await until(lambda: keys_of(move.old, "users"), "the marker is written", accept=lambda keys: keys == "ab")
    await send(move.old, "users", "c")
    await move.copy()
    assert await keys_of(move.new, "users") == "abc"


async def test_the_connections_of_a_cutover_do_not_grow_with_the_offsets(move, monkeypatch):
    await move.create("orders", "ab", partitions=4)
    for group in "abc":
        await move.old.admin.set_offsets(group, {("orders", number): 1 for number in range(4)})
    await move.copy()
    opened = []
    monkeypatch.setattr(f"{SOURCE}.Consumer", lambda settings: opened.append(1) or confluent.Consumer(settings))
    assert "3 groups can resume here" in await move.cutover()
    assert len(opened) == 2


async def test_the_source_catches_up_without_an_end_of_partition_event(move, monkeypatch):
    """With steady traffic, no fetch is empty."""
    without = {"enable.partition.eof": False}
    monkeypatch.setattr(f"{SOURCE}.Consumer", lambda settings: confluent.Consumer(settings | without))
    await move.create("orders", "abc", partitions=2)
    source, count = read_file(move.file)[0].make(), 0
    await source.open()
    async with asyncio.timeout(30), aclosing(source.read("", None)) as items:
        while not isinstance(item := await anext(items), CaughtUp):
            count += len(item) if isinstance(item, list) else 0
    assert count == 6


async def test_missing_permissions_are_named(move, monkeypatch):
    from confluent_kafka.admin import AdminClient

    describe = AdminClient.describe_cluster
    monkeypatch.setattr(AdminClient, "describe_cluster", lambda self, **_: describe(self))  # it has no operations
    assert "groups that it may not describe are hidden" in await move.cutover(fails=True)
    refused = confluent.KafkaException(confluent.KafkaError(confluent.KafkaError.GROUP_AUTHORIZATION_FAILED))
    assert "Describe on the group ottla-connect" in str(read_file(move.file)[0].make().unreadable(refused))
