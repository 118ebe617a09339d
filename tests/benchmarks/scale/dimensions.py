"""The dimensions in which a cluster grows. Each is a function that works at one size, and notes its figures."""

import asyncio
import json
import re
import resource
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple

from ottla.broker.kafka.versions import ApiKey
from ottla.client.client import connect
from ottla.log.model import TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.subscriptions import MemberSubscription, encode_assignment, encode_subscription
from tests.helpers.ports import free_ports
from tests.processes.harness import cpu_seconds_of, rss_bytes_of

from .kafka import LONG, ConsumerMember, KafkaConnection, batch_of, frame, pipelined
from .measured import MeasuredCluster, names

Measure = Callable[[MeasuredCluster, int], Awaitable[None]]
RECORDS_AT_ONCE = 5_000
CLEANING = "log.cleaner.backoff.ms=1000"


class Dimension(NamedTuple):
    measure: Measure
    usual_size: int


DIMENSIONS: dict[str, Dimension] = {}


def dimension(usual_size: int) -> Callable[[Measure], Measure]:
    def register(measure: Measure) -> Measure:
        DIMENSIONS[measure.__name__] = Dimension(measure, usual_size)
        return measure

    return register


# --- the cluster ------------------------------------------------------------------------------------------------------


@dimension(3)
async def nodes(cluster: MeasuredCluster, size: int) -> None:
    """Nodes in three racks, with 30 replicas each."""
    await cluster.start(size, racks=3)
    cluster.note("start: CPU for each node, s", cluster.cpu_s() / size)
    await cluster.create(names(size), 10, 3)
    await cluster.restart(until_ok="/health/settled")
    await cluster.idle()
    await cluster.pages("/metrics", "/v1/cluster", "/v1/topics", "/v1/history/series")
    await cluster.commands("status", "doctor")
    await cluster.rejoin("kill -9 of the controller", await cluster.controller())
    await cluster.rejoin("loss of a rack", *cluster.nodes[2::3])
    async with cluster.phase("a topic of 2,000 partitions"):
        await cluster.create(["wide"], 2_000, 3)


@dimension(2)
async def processes(cluster: MeasuredCluster, size: int) -> None:
    """Nodes of one `ottla start --processes`, with 100 partitions each."""
    await cluster.start(1, processes=size)
    cluster.note("start: CPU for each node, s", cluster.cpu_s() / size)
    async with cluster.phase("create"):
        await cluster.create(names(10 * size), 10)
    await cluster.idle()
    await cluster.pages("/metrics", "/metrics/kafka", "/v1/cluster", "/v1/topics")
    await cluster.commands("status", "doctor")
    await cluster.stop(cluster.nodes[0], kill=False)
    async with cluster.phase("start"):
        await cluster.restart(*cluster.nodes)
        await cluster.until_metric("ottla_partitions_led", 100 * size)


@dimension(1_000)
async def topics(cluster: MeasuredCluster, size: int) -> None:
    """Topics of one partition on three nodes."""
    kafka = await cluster.start(3)
    async with cluster.phase("create"):
        await cluster.create(names(size), 1, 3)
    await cluster.restart(until_ok="/health/settled")
    async with cluster.phase("create 500 more"):  # with fewer, reading the metrics would be much of the cost
        await cluster.create(names(500, "more"), 1, 3)
    await cluster.idle()
    await metadata_of_all(cluster, kafka)
    await cluster.pages("/metrics", "/metrics/kafka", "/v1/cluster", "/v1/topics")
    await cluster.commands("status", "doctor", "topic ls")
    await cluster.rejoin("kill -9", await cluster.follower())


async def metadata_of_all(cluster: MeasuredCluster, kafka: KafkaConnection) -> None:
    for name in ("Metadata of all topics", "the same again"):
        async with cluster.phase(name):
            response = await kafka.send(frame(ApiKey.METADATA, 4, topics=None, allow_auto_topic_creation=False))
    cluster.note("Metadata: bytes", len(response))


@dimension(1_000)
async def partitions(cluster: MeasuredCluster, size: int) -> None:
    """Partitions of one topic on three nodes."""
    await cluster.start(3)
    async with cluster.phase("create"):
        await cluster.create(["wide"], size, 3)
    await cluster.restart(until_ok="/health/settled")
    await cluster.rejoin("SIGTERM", await cluster.follower(), kill=False)


@dimension(1_000)
async def snapshot(cluster: MeasuredCluster, size: int) -> None:
    """Topics that are created while a voter is down, so that it must catch up by a snapshot."""
    await cluster.start(3, f"raft.snapshot.entries={max(10, size // 4)}", "raft.log.entries.kept=0")
    voter = await cluster.follower()
    await cluster.stop(voter, kill=False)
    await cluster.create(names(size), 1, 2)
    index, before = await cluster.metric("ottla_raft_applied_index", await cluster.controller()), len(voter.log)

    async def has_caught_up() -> bool:
        return await cluster.metric("ottla_raft_applied_index", voter) >= index

    async with cluster.phase("from the voter's start until it has caught up"):
        await cluster.restart(voter)
        await cluster.until(has_caught_up)
    cluster.note("the voter: CPU, s", voter.cpu_seconds())
    cluster.note("it got a snapshot", "snapshot" in voter.log[before:])


# --- groups -----------------------------------------------------------------------------------------------------------


async def settle(members: Sequence[ConsumerMember], partitions: int) -> None:
    """Send heartbeats until the members own all partitions, and equally many."""
    while True:
        await asyncio.gather(*(member.beat() for member in members))
        counts = [member.partitions for member in members]
        if sum(counts) == partitions and max(counts) - min(counts) <= 1:
            return
        await asyncio.sleep(0.2)


@dimension(1_000)
async def subscription(cluster: MeasuredCluster, size: int) -> None:
    """Topics of one partition that a group reads, by a pattern and by their names."""
    kafka, read = await cluster.start(1), names(size)
    await cluster.create(read, 1)
    await kafka.find_coordinator()
    for group, subscribed in (("pattern", "t.*"), ("names", read)):
        members = [ConsumerMember(kafka, group, f"m{number}", subscribed) for number in range(3)]
        async with cluster.phase(f"by {group}: three members join in turn"):
            for count in range(1, 4):
                await settle(members[:count], size)
    async with cluster.phase("ten other topics are created between heartbeats"):
        for name in names(10, "other"):
            await cluster.create([name], 1)
            await members[0].beat()
    async with cluster.phase("a member leaves"):
        await members.pop().leave()
        await settle(members, size)
    async with cluster.phase("all offsets are committed and fetched"):
        await commit(kafka, "offsets", read, 1)
        await kafka.retry(ApiKey.OFFSET_FETCH, 5, group_id="offsets", topics=None)
    async with cluster.phase("ConsumerGroupDescribe"):
        await kafka.send(
            frame(ApiKey.CONSUMER_GROUP_DESCRIBE, 1, group_ids=("names",), include_authorized_operations=False)
        )
    await metadata_of_all(cluster, kafka)
    await cluster.pages("/metrics", "/metrics/kafka")
    await cluster.commands("group show names")


def commit(kafka: KafkaConnection, group: str, topics: Sequence[str], partitions: int) -> Awaitable[Any]:
    offsets = [{"partition_index": n, "committed_offset": 0, "committed_metadata": ""} for n in range(partitions)]
    named = [{"name": name, "partitions": offsets} for name in topics]
    return kafka.ask(
        ApiKey.OFFSET_COMMIT, 7, group_id=group, generation_id_or_member_epoch=-1, member_id="", topics=named
    )


@dimension(100)
async def members(cluster: MeasuredCluster, size: int) -> None:
    """Members of a consumer group, each with its own connection and four partitions of 20 topics."""
    kafka, read = await cluster.start(1), names(20)
    await cluster.create(read, size // 5)
    await kafka.find_coordinator()
    group = [ConsumerMember(await cluster.connect(), "g", f"m{number}", read) for number in range(size)]
    total = size // 5 * 20
    async with cluster.phase("all join at once"):
        await settle(group, total)
    async with cluster.phase("ten rounds of heartbeats"):
        for _ in range(10):
            await asyncio.gather(*(member.beat() for member in group))
    async with cluster.phase("ten members restart"):
        for member in group[:10]:
            await member.leave()
            await group[-1].beat()
            await member.beat()
        await settle(group, total)
    await cluster.commands("group show g")
    async with cluster.phase("all leave at once"):
        await asyncio.gather(*(member.leave() for member in group))


@dimension(100)
async def classic_members(cluster: MeasuredCluster, size: int) -> None:
    """Members of a classic group, each with its own connection and four partitions of 20 topics."""
    kafka, read = await cluster.start(1, "group.initial.rebalance.delay.ms=3000"), names(20)
    await cluster.create(read, size // 5)
    await kafka.find_coordinator()
    connections = [await cluster.connect() for _ in range(size - 1)]
    partitions = [TopicPartition(name, number) for name in read for number in range(size // 5)]
    protocols = [{"name": "range", "metadata": encode_subscription(MemberSubscription(read))}]
    joining = {"session_timeout": LONG, "rebalance_timeout": LONG, "protocol_type": "consumer", "protocols": protocols}
    identities: list[dict[str, Any]] = [{"group_id": "g", "member_id": ""} for _ in connections]

    async def rebalance(connection: KafkaConnection, identity: dict[str, Any]) -> None:
        joined = await connection.retry(ApiKey.JOIN_GROUP, 3, **identity, **joining)
        identity.update(member_id=joined.member_id, generation_id=joined.generation_id)
        assignments = [
            {"member_id": member.member_id, "assignment": encode_assignment(partitions[at :: len(joined.members)])}
            for at, member in enumerate(joined.members)
        ]
        await connection.retry(ApiKey.SYNC_GROUP, 2, **identity, assignments=assignments)

    async with cluster.phase("all join at once"):
        await asyncio.gather(*map(rebalance, connections, identities))
    async with cluster.phase("ten rounds of heartbeats"):
        for _ in range(10):
            beats = zip(connections, identities, strict=True)
            await asyncio.gather(*(each.retry(ApiKey.HEARTBEAT, 2, **identity) for each, identity in beats))
    async with cluster.phase("a member leaves, and the others rejoin"):
        await connections.pop().retry(ApiKey.LEAVE_GROUP, 2, **identities.pop())
        await asyncio.gather(*map(rebalance, connections, identities))
    await cluster.pages("/metrics")
    await cluster.commands("group show g")
    async with cluster.phase("a member of the consumer protocol upgrades the group"):
        await ConsumerMember(kafka, "g", "new", read).beat()


@dimension(1_000)
async def groups(cluster: MeasuredCluster, size: int) -> None:
    """Groups with 50 committed offsets each."""
    kafka = await cluster.start(1, "offsets.retention.check.interval.ms=10000")
    await cluster.create(["t"], 50)
    await kafka.find_coordinator()
    await kafka.retry(ApiKey.LIST_GROUPS, 2)
    async with cluster.phase("commit"):
        done = await pipelined(commit(kafka, group, ["t"], 50) for group in names(size, "g"))
    assert not any(response.topics[0].partitions[0].error_code for response in done)
    cluster.note_memory()
    async with cluster.phase("12 s with a check for expired offsets"):
        await asyncio.sleep(12)
    async with cluster.phase("ListGroups"):
        await kafka.send(frame(ApiKey.LIST_GROUPS, 2))
    await cluster.pages("/metrics", "/metrics/kafka", "/v1/groups")
    await cluster.commands("group ls", "doctor")
    await cluster.stop(cluster.nodes[0])
    async with cluster.phase("start"):
        await cluster.restart(*cluster.nodes)
        await cluster.until_metric("ottla_groups", size)


# --- producers and logs -----------------------------------------------------------------------------------------------


@dimension(100_000)
async def producers(cluster: MeasuredCluster, size: int) -> None:
    """Idempotent producers that write one record each to one partition."""
    kafka = await cluster.start(1)
    await cluster.create(["t"], 1)
    first = batch_of([None], *await kafka.init_producer(), 0)
    stored = await kafka.produce("t", first)
    async with cluster.phase("produce"):
        done = await pipelined(kafka.produce("t", batch_of([None], 10_000 + n, 0, 0)) for n in range(size))
    cluster.note("refused batches", sum(error != ErrorCode.NONE for error, _ in done))
    cluster.note_memory()
    again = await kafka.produce("t", first)
    cluster.note("a retry of the first batch", "refused" if again[0] else "recognized" if again == stored else "stored")
    await cluster.stop(cluster.nodes[0])
    async with cluster.phase("start after kill -9"):
        await cluster.restart(*cluster.nodes)


@dimension(10_000)
async def transactional_ids(cluster: MeasuredCluster, size: int) -> None:
    """Transactional ids that are used once, as Flink's are."""
    kafka = await cluster.start(1)
    await kafka.find_coordinator(of_transactions=True)
    pool = [await cluster.connect() for _ in range(50)]
    async with cluster.phase("register"):
        await pipelined((pool[n % 50].init_producer(name) for n, name in enumerate(names(size, "sink-"))), 50)
    cluster.note_memory()
    async with cluster.phase("ListTransactions"):
        await kafka.send(frame(ApiKey.LIST_TRANSACTIONS, 0, state_filters=(), producer_id_filters=()))
    await cluster.pages("/metrics", "/v1/transactions")
    await cluster.commands("txn ls", "doctor")
    await cluster.stop(cluster.nodes[0])
    async with cluster.phase("start"):
        await cluster.restart(*cluster.nodes)
        kafka = await cluster.connect()
        for name in names(100, "sink-"):
            await kafka.init_producer(name)


@dimension(1_000)
async def aborts(cluster: MeasuredCluster, size: int) -> None:
    """Aborted transactions in a compacted partition, and as many committed ones."""
    kafka = await cluster.start(1, CLEANING)
    await cluster.create(["t"], 1, cleanup_policy="compact")
    await kafka.find_coordinator(of_transactions=True)
    producer_id, epoch = await kafka.init_producer("x")
    who = {"transactional_id": "x", "producer_id": producer_id, "producer_epoch": epoch}
    adding = {f"v3_and_below_{name}": value for name, value in who.items()}
    adding["v3_and_below_topics"] = [{"name": "t", "partitions": (0,)}]

    async def is_added() -> bool:
        response = await kafka.ask(ApiKey.ADD_PARTITIONS_TO_TXN, 1, **adding)
        return not response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code

    async with cluster.phase("write"):
        for number in range(2 * size):
            await cluster.until(is_added)
            batch = batch_of([b"%d" % (number % 100)], producer_id, epoch, number, transactional=True)
            assert not (await kafka.produce("t", batch, "x"))[0]
            await kafka.retry(ApiKey.END_TXN, 1, **who, committed=bool(number % 2))
    async with cluster.phase("compaction"):
        await cluster.ottla("topic", "set", "t", "max.compaction.lag.ms=1000")
        await cluster.until_metric("ottla_log_cleanings", 1)


async def write_keys(kafka: KafkaConnection, topic: str, size: int) -> None:
    """Write so many different keys of 16 bytes, in an order that looks random."""
    for first in range(0, size, RECORDS_AT_ONCE):
        numbers = range(first, min(size, first + RECORDS_AT_ONCE))
        assert not (await kafka.produce(topic, batch_of(b"%016x" % (n * 0x9E3779B97F4A7C15 % 2**64) for n in numbers)))[
            0
        ]


@dimension(1_000_000)
async def keys(cluster: MeasuredCluster, size: int) -> None:
    """Keys of a compacted partition, each written once."""
    kafka = await cluster.start(1, CLEANING)
    await cluster.create(["t"], 1)
    await write_keys(kafka, "t", size)

    async def is_clean() -> bool:
        return any(int(each) >= size for each in re.findall(r"first_dirty_offset\W+(\d+)", cluster.nodes[0].log))

    async with cluster.phase("compaction"):
        await cluster.ottla("topic", "set", "t", "cleanup.policy=compact", "max.compaction.lag.ms=1000")
        await cluster.until(is_clean)
    cluster.note("passes", round(await cluster.metric("ottla_log_cleanings")))
    cluster.note("rewritten, MB", round(await cluster.metric("ottla_log_cleaner_written_bytes") / 1e6))
    cluster.note_memory()


@dimension(1_000_000)
async def store(cluster: MeasuredCluster, size: int) -> None:
    """Keys that a Streams worker counts, each once."""
    kafka, program = await cluster.start(1), cluster.directory / "app.py"
    await cluster.create(["in"], 1)
    await write_keys(kafka, "in", size)
    program.write_text(
        "from ottla.streams import App\napp = App('a')\napp.stream('in', key=str, value=str).count('n')\n"
    )
    command = [sys.executable, "-m", "ottla.cli.main", "streams", "run", program.name, "--servers", *cluster.servers]

    async def has_counted() -> bool:
        assert worker.poll() is None, "the worker has ended"
        found = await kafka.ask(ApiKey.OFFSET_FETCH, 5, group_id="a", topics=None)
        return any(topic.name == "in" and topic.partitions[0].committed_offset >= size for topic in found.topics)

    with (cluster.directory / "worker.log").open("w") as log:
        http = ("--http", f"127.0.0.1:{free_ports(1)[0]}")
        worker = await asyncio.to_thread(
            subprocess.Popen, [*command, *http], cwd=cluster.directory, stdout=log, stderr=log
        )
    try:
        async with cluster.phase("the node"):
            await cluster.until(has_counted)
        cluster.note("the worker: CPU, s", cpu_seconds_of(worker.pid))
        cluster.note("the worker: RSS with mapped files, MB", rss_bytes_of(worker.pid) >> 20)
    finally:
        worker.kill()
        worker.wait()


# --- security, schemas and connections --------------------------------------------------------------------------------


@dimension(1_000)
async def acls(cluster: MeasuredCluster, size: int) -> None:
    """Users, and as many ACL entries."""
    kafka = await cluster.start(1)
    entry = {"resource_type": 2, "resource_pattern_type": 3, "host": "*", "operation": 3, "permission_type": 3}
    password = {"mechanism": 1, "iterations": 4096, "salt": b"s" * 16, "salted_password": b"p" * 32}

    async def add(first: int, end: int) -> None:
        entries = [{**entry, "resource_name": f"t{n}", "principal": f"User:u{n}"} for n in range(first, end)]
        users = [{**password, "name": f"u{n}"} for n in range(first, end)]
        granted = await kafka.ask(ApiKey.CREATE_ACLS, 1, creations=entries)
        created = await kafka.ask(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, deletions=(), upsertions=users)
        assert not any(result.error_code for result in (*granted.results, *created.results))

    async with cluster.phase("add, 100 at a time"):
        for first in range(0, size - 100, 100):
            await add(first, first + 100)
    async with cluster.phase("add the last 100 singly"):
        for number in range(size - 100, size):
            await add(number, number + 1)
    cluster.note_memory()
    await cluster.pages("/v1/acls", "/v1/users")
    await cluster.commands("acl ls", "user ls")


@dimension(1_000)
async def schemas(cluster: MeasuredCluster, size: int) -> None:
    """Avro schemas of 20 fields, each in a subject of its own."""
    await cluster.start(1)
    async with cluster.phase("register"):
        for number in range(size):
            fields = [{"name": f"f{number}_{at}", "type": "long"} for at in range(20)]
            body = {"schema": json.dumps({"type": "record", "name": f"R{number}", "fields": fields})}
            async with cluster.http.post(f"http://{cluster.servers[0]}/subjects/s{number}/versions", json=body) as done:
                done.raise_for_status()
    cluster.note_memory()
    await cluster.pages("/subjects", "/schemas")
    await cluster.commands("schema ls")
    await cluster.stop(cluster.nodes[0])
    async with cluster.phase("start"):
        await cluster.restart(*cluster.nodes, until_ok=f"/schemas/ids/{size}")


@dimension(500)
async def connections(cluster: MeasuredCluster, size: int) -> None:
    """Idle connections of Kafka clients."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    await cluster.start(1, f"connections.max={2 * size}")
    async with cluster.phase("connect"):
        held = await pipelined((cluster.connect() for _ in range(size)), 100)
    await cluster.idle()
    await cluster.pages("/metrics", "/v1/clients")
    async with cluster.phase("all close at once"):
        for connection in held:
            connection.close()
        await asyncio.sleep(2)


# --- queues -----------------------------------------------------------------------------------------------------------

JOB_PARTITIONS = 6


async def work(cluster: MeasuredCluster, jobs: int, delay_s: float | None, wanted: int, seconds: float) -> None:
    """Send jobs and then 60 that are due, and run a worker until it has done ``wanted`` or the time is over."""
    await cluster.start(1)
    await cluster.create(["jobs"], JOB_PARTITIONS)
    done, is_enough = 0, asyncio.Event()

    async def handle(job: object) -> None:
        nonlocal done
        done += 1
        if done >= wanted:
            is_enough.set()

    async with connect(cluster.servers) as client:
        async with client.producer() as producer:
            for number in range(jobs + 60):
                delay = delay_s if number < jobs else None
                producer.send_nowait("jobs", b"job", partition=number % JOB_PARTITIONS, delay_s=delay)
                if number % 10_000 == 0:
                    await producer.flush()
        async with cluster.phase("a worker runs"), client.queue("jobs", group="workers") as queue:
            running, waiting = asyncio.create_task(queue.run(handle)), asyncio.create_task(is_enough.wait())
            await asyncio.wait([running, waiting], timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
            for task in (running, waiting):
                task.cancel()
            await asyncio.gather(running, waiting, return_exceptions=True)
    cluster.note("jobs done", done)
    cluster.note_memory()
    await cluster.commands("queue show jobs -g workers", "doctor")


@dimension(100_000)
async def jobs(cluster: MeasuredCluster, size: int) -> None:
    """Jobs that are due in an hour, and behind them 60 that are due now."""
    await work(cluster, size, 3_600, wanted=60, seconds=15)


@dimension(100_000)
async def due_jobs(cluster: MeasuredCluster, size: int) -> None:
    """A backlog of delayed jobs that have all become due."""
    await work(cluster, size, 0.001, wanted=size + 60, seconds=3_600)
