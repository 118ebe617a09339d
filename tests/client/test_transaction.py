"""Transactions of the SDK, against real nodes."""

import asyncio
import contextlib
import contextvars
import gc
import logging
import urllib.request
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.cluster.coordinator import CoordinatorConnection
from ottla.client.produce import transactional_id
from ottla.client.testing import LocalCluster, cluster
from ottla.log.model import ProducerEpoch, ProducerId, ProducerIdAndEpoch
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import EndTransactionRequest, InitTransactionsRequest, TransactionResponse
from tests.client.asked_coordinators import Asked, give_up_commit_soon
from tests.client.both_apis import both_apis, cluster_per_api, connect_with
from tests.client.time_limit import limited

pytestmark = pytest.mark.slow

DEPOSED = 99


@pytest.fixture(scope="module")
def clusters() -> Iterator[Callable[[str], LocalCluster]]:
    yield from cluster_per_api(nodes=1, num_partitions=3)


@pytest.fixture
def servers(clusters: Callable[[str], LocalCluster], api: str) -> LocalCluster:
    return clusters(api)


@pytest.fixture
async def client(servers: LocalCluster, api: str) -> AsyncIterator[ottla.Client]:
    async with connect_with(api, servers) as connected:
        yield connected


async def stored(client: ottla.Client, *topics: str) -> list[bytes | None]:
    found: list[Any] = []
    for topic in topics:
        async with client.consumer(topic) as consumer:
            found += [record.value async for record in consumer.read_to_end()]
    return sorted(found)


async def until_over(client: ottla.Client, topic: str, partition: int = 0) -> None:
    """Wait until the partition has no open transaction, which keeps readers from the records after it."""
    async with client.producer() as producer:
        place = await producer.send(topic, b"later", partition=partition)
    async with client.consumer(topic, partitions=[partition]) as consumer:
        async for record in consumer:
            if record.offset == place.offset:
                return


# --- how a block ends ------------------------------------------------------------------------------------------------


@pytest.mark.smoke
@both_apis
@limited
async def test_leaving_the_block_commits_all_topics_and_partitions(client: ottla.Client, asked: Asked) -> None:
    expected: list[bytes] = []
    for _ in range(2):
        async with client.transaction("commits") as tx:
            for partition in range(3):
                await tx.send("a", b"%d" % partition, partition=partition)
                tx.send_nowait("b", b"%d" % partition, partition=partition)
            assert await stored(client, "a", "b") == sorted(expected)
        expected += [b"0", b"0", b"1", b"1", b"2", b"2"]
        for partition in range(3):
            await until_over(client, "a", partition)
            await until_over(client, "b", partition)
        expected += [b"later"] * 6
    assert await stored(client, "a", "b") == sorted(expected)
    assert asked.take() == [InitTransactionsRequest, EndTransactionRequest, EndTransactionRequest]


@both_apis
@limited
async def test_columns_belong_to_the_transaction(client: ottla.Client) -> None:
    async with client.transaction("columns") as tx:
        await tx.send_columns("columns", [b"1", b"2"], [b"a", b"b"], partition=0)
        tx.send_columns_nowait("columns", [b"3"], partition=0)

    async def ignores_an_error() -> None:
        async with client.transaction("columns") as tx:
            await tx.send_columns("columns", [b"4"], partition=0)
            with contextlib.suppress(TypeError):
                tx.send_columns_nowait("columns", ["text"])  # type: ignore[list-item]

    with pytest.raises(ottla.TransactionAborted, match="not bytes"):
        await ignores_an_error()
    await until_over(client, "columns")
    assert await stored(client, "columns") == [b"1", b"2", b"3", b"later"]


@limited
async def test_an_exception_or_a_cancellation_aborts(client: ottla.Client) -> None:
    sent: asyncio.Event = asyncio.Event()
    left: list[asyncio.Future[ottla.RecordMetadata]] = []

    async def fails() -> None:
        async with client.transaction("aborts") as tx:
            await tx.send("aborted", b"failed", partition=0)
            left.append(tx.send_nowait("aborted", b"not sent", partition=0))
            raise KeyError

    async def waits() -> None:
        async with client.transaction("aborts") as tx:
            await tx.send("aborted", b"cancelled", partition=0)
            sent.set()
            await asyncio.Event().wait()

    with pytest.raises(KeyError):
        await fails()
    with pytest.raises(ottla.TransactionAborted, match="KeyError"):
        left[0].result()
    task = asyncio.create_task(waits())
    await sent.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    async with client.transaction("aborts") as tx:
        await tx.send("aborted", b"kept", partition=0)
    await until_over(client, "aborted")
    assert await stored(client, "aborted") == [b"kept", b"later"]


@both_apis
@limited
async def test_an_empty_transaction_needs_no_end(client: ottla.Client, asked: Asked) -> None:
    async def fails() -> None:
        async with client.transaction("empty"):
            raise KeyError

    for _ in range(2):
        async with client.transaction("empty"):
            pass
        with pytest.raises(KeyError):
            await fails()
    assert asked.take() == [InitTransactionsRequest]
    async with client.transaction("empty") as tx:
        await tx.send("after-empty", b"v")
    assert asked.take() == [EndTransactionRequest]


@both_apis
@limited
async def test_a_transaction_with_empty_columns_succeeds(client: ottla.Client) -> None:
    async with client.transaction("no-rows") as tx:
        await tx.send_columns("no-rows", [])
        await tx.send_columns_nowait("no-rows", [])
    async with client.transaction("no-rows") as tx:
        await tx.send_columns("no-rows", [b"row"], partition=0)
        await tx.send_columns("no-rows", [])
    await until_over(client, "no-rows")
    assert await stored(client, "no-rows") == [b"later", b"row"]


@limited
async def test_all_tasks_that_have_begun_to_send_take_part(client: ottla.Client) -> None:
    async with client.transaction("tasks", buffer_bytes=500, linger_ms=60_000) as tx:
        tasks = [asyncio.create_task(tx.send("tasks", b"%d" % number)) for number in range(20)]
        await asyncio.sleep(0)
    assert len({(task.result().partition, task.result().offset) for task in tasks}) == 20
    with pytest.raises(ottla.OttlaError, match="not open"):
        await tx.send("tasks", b"late")
    for partition in range(3):
        await until_over(client, "tasks", partition)
    assert len(await stored(client, "tasks")) == 23


# --- failed sends ----------------------------------------------------------------------------------------------------


@both_apis
@limited
async def test_a_failed_send_fails_the_block_even_if_it_is_not_awaited(
    client: ottla.Client, asked: Asked, caplog: pytest.LogCaptureFixture
) -> None:
    async def sends() -> None:
        async with client.transaction("refused") as tx:
            await tx.send("beside", b"fine", partition=0)
            tx.send_nowait("compacted", b"has no key")

    gc.collect()  # objects of other tests may log errors when they are freed
    caplog.clear()
    await client.admin.create_topic("compacted", partitions=1, config={"cleanup.policy": "compact"})
    with pytest.raises(ottla.TransactionAborted) as caught:
        await sends()
    assert isinstance(caught.value.__cause__, ottla.RequestFailed)
    assert caught.value.__cause__.error is ottla.ErrorCode.INVALID_RECORD
    assert not caught.value.retriable, "the record would be refused again"
    assert [request.commits for request in asked.requests[1:]] == [False]
    await until_over(client, "beside")
    assert await stored(client, "beside") == [b"later"]
    gc.collect()
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


@limited
async def test_a_caught_error_still_fails_the_block(client: ottla.Client) -> None:
    async def sends() -> None:
        async with client.transaction("caught") as tx:
            await tx.send("caught", b"v", partition=0)
            with pytest.raises(TypeError):
                await tx.send("caught", "text")  # type: ignore[arg-type]
            with pytest.raises(ottla.TransactionAborted):
                tx.send_nowait("caught", b"w")

    with pytest.raises(ottla.TransactionAborted, match="str, not bytes"):
        await sends()
    await until_over(client, "caught")
    assert await stored(client, "caught") == [b"later"]


@both_apis
@limited
async def test_a_transaction_without_a_stored_record_is_ended_too(client: ottla.Client, asked: Asked) -> None:
    """The leader has added its partition to the transaction before it refused the record."""

    async def sends() -> None:
        async with client.transaction("none-stored") as tx:
            await tx.send("keys-only", b"has no key")

    await client.admin.create_topic("keys-only", partitions=1, config={"cleanup.policy": "compact"})
    with pytest.raises(ottla.TransactionAborted, match="key"):
        await sends()
    assert asked.take() == [InitTransactionsRequest, EndTransactionRequest]


# --- other producers, and time ---------------------------------------------------------------------------------------


@both_apis
@limited
async def test_a_second_client_fences_the_first(client: ottla.Client, servers: LocalCluster) -> None:
    async def is_interrupted(second: ottla.Client) -> None:
        async with client.transaction("taken") as tx:
            await tx.send("taken", b"first", partition=0)
            async with second.transaction("taken") as other:
                await other.send("taken", b"second", partition=0)

    async with ottla.connect(servers) as second:
        with pytest.raises(ottla.Fenced, match="another producer"):
            await is_interrupted(second)
        with pytest.raises(ottla.Fenced):
            await client.transaction("taken").__aenter__()
        async with second.transaction("taken") as other:
            await other.send("taken", b"third", partition=0)
    await until_over(client, "taken")
    assert await stored(client, "taken") == [b"later", b"second", b"third"]


@pytest.mark.parametrize("sends_again", [False, True])
@both_apis
@limited
async def test_after_a_timeout_the_producer_continues(client: ottla.Client, sends_again: bool) -> None:
    topic = f"slow-{sends_again}"

    async def is_slow() -> None:
        async with client.transaction(topic, timeout_s=0.2) as tx:
            await tx.send(topic, b"late", partition=0)
            await until_over(client, topic)
            if sends_again:
                await tx.send(topic, b"too late", partition=0)

    with pytest.raises(ottla.TransactionAborted, match=r"after 0\.2 s") as caught:
        await is_slow()
    assert caught.value.retriable
    async with client.transaction(topic) as tx:
        await tx.send(topic, b"again", partition=0)
    await until_over(client, topic)
    assert await stored(client, topic) == [b"again", b"later", b"later"]


@limited
@pytest.mark.parametrize("is_taken", [False, True])
async def test_an_id_that_was_forgotten_after_a_week(client: ottla.Client, is_taken: bool) -> None:
    """If nobody else uses it, the producer gets it back."""
    name = f"forgotten-{is_taken}"
    if is_taken:
        async with client.transaction(name) as tx:
            await tx.send("forgotten", b"others", partition=0)
    forgotten = ProducerIdAndEpoch(ProducerId(1 << 40), ProducerEpoch(3))

    async def goes_on() -> None:
        transaction = client.transaction(name)
        client._transactional_ids.get(name)._identity = forgotten
        client._transactional_ids.get(name)._timeout_ms = 60_000
        client._transactional_ids.get(name)._confirmed_ms = client.cluster.clock.now_ms()
        async with transaction as tx:
            await tx.send("forgotten", b"old", partition=0)

    with pytest.raises(ottla.Fenced if is_taken else ottla.TransactionAborted):
        await goes_on()
    if not is_taken:
        async with client.transaction(name) as tx:
            await tx.send("forgotten", b"new", partition=0)
    await until_over(client, "forgotten")
    assert b"old" not in await stored(client, "forgotten")


@limited
@pytest.mark.parametrize("is_taken", [False, True])
async def test_an_idle_producer_renews_an_evicted_id_unless_it_is_taken(client: ottla.Client, is_taken: bool) -> None:
    name = f"evicted-{is_taken}"
    if is_taken:
        async with client.transaction(name):
            pass
    known = client._transactional_ids.get(name)
    known._identity, known._timeout_ms = ProducerIdAndEpoch(ProducerId(1 << 40), ProducerEpoch(3)), 60_000
    known._confirmed_ms = 0
    with pytest.raises(ottla.Fenced) if is_taken else contextlib.nullcontext():
        async with client.transaction(name) as tx:
            await tx.send("evicted", b"", partition=0)


@limited
async def test_metrics_count_transactions_and_what_they_hide() -> None:
    def read(server: str) -> dict[str, float]:
        with urllib.request.urlopen(f"http://{server}/metrics") as page:
            lines = page.read().decode().splitlines()
        return {name: float(value) for name, value in (line.split() for line in lines if not line.startswith("#"))}

    with cluster(nodes=1) as own:
        async with ottla.connect(own) as client:
            async with client.transaction("counted") as tx:
                await tx.send("t", b"x")
            with contextlib.suppress(InterruptedError):
                async with client.transaction("counted") as tx:
                    await tx.send("t", b"y")
                    raise InterruptedError
            async with client.transaction("counted") as tx:
                for _ in range(3):
                    await tx.send("t", b"z", partition=0)
                found = await asyncio.to_thread(read, own.servers[0])
    counts = {name: found[f"ottla_transactions_{name}"] for name in ("committed", "aborted", "open", "ending")}
    assert counts == {"committed": 1, "aborted": 1, "open": 1, "ending": 0}
    assert found["ottla_partition_unstable_records_max"] == 3


@limited
async def test_only_idle_ids_are_forgotten(client: ottla.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactional_id, "IDS_KEPT", 2)
    async with client.transaction("busy") as busy:
        for name in ("one", "two", "three", "four"):
            async with client.transaction(name) as transaction:
                await transaction.send("many", b"x")
        with pytest.raises(ottla.OttlaError) as error:
            await client.transaction("busy").__aenter__()
        assert error.value.code == "OTTLA-TXN-BUSY"
        await busy.send("many", b"y")
    assert set(client._transactional_ids._known) == {"busy", "four"}


@both_apis
@limited
async def test_one_block_per_id_at_a_time(client: ottla.Client) -> None:
    async with client.transaction("busy") as tx:
        with pytest.raises(ottla.OttlaError) as caught:
            await client.transaction("busy").__aenter__()
        assert caught.value.code == "OTTLA-TXN-BUSY"
        async with client.transaction("idle") as other:
            await other.send("busy", b"b", partition=0)
        await tx.send("busy", b"a", partition=0)
    async with client.transaction("busy"):
        pass
    await until_over(client, "busy")
    assert await stored(client, "busy") == [b"a", b"b", b"later"]


@limited
async def test_concurrent_blocks_of_one_id_wait_for_each_other(client: ottla.Client) -> None:
    async def handle(number):
        async with client.transaction("web") as tx:
            return [(await tx.send("turns", b"%d" % number, partition=0)).offset for _ in range(2)]

    assert await asyncio.gather(*map(handle, range(4))) == [[0, 1], [3, 4], [6, 7], [9, 10]]


@limited
async def test_a_block_that_stops_waiting_leaves_the_id_usable(client: ottla.Client) -> None:
    async with client.transaction("waited"):
        cancelled = asyncio.create_task(client.transaction("waited").__aenter__())
        with pytest.raises(ottla.OttlaError, match="has an open transaction"):
            await asyncio.create_task(client.transaction("waited", timeout_s=0.01).__aenter__())
        cancelled.cancel()
        await asyncio.wait([cancelled])
    assert client._transactional_ids.get("waited").is_idle
    async with client.transaction("waited") as tx:
        await tx.send("waited", b"a")


def test_threads_wait_for_each_other_but_not_for_themselves(servers: LocalCluster) -> None:
    def handle(_):
        with client.transaction("threads") as tx:
            with pytest.raises(ottla.OttlaError, match="Leave its block"):
                client.transaction("threads").__enter__()
            return [tx.send("threads", b"x", partition=0).offset for _ in range(2)]

    with sync.connect(servers) as client, ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(handle, range(3))) == [[0, 1], [3, 4], [6, 7]]


def test_two_requests_in_one_thread_of_a_pool_are_not_nested(servers: LocalCluster) -> None:
    with sync.connect(servers) as client:
        first = contextvars.copy_context().run(client.transaction("pool").__enter__)
        with pytest.raises(ottla.OttlaError, match="was not free"):
            contextvars.copy_context().run(client.transaction("pool", timeout_s=0.01).__enter__)
        first.__exit__(None, None, None)


@pytest.mark.parametrize(
    "options",
    [{"acks": 1}, {"idempotent": False}, {"timeout_s": 0}, {"timeout_s": 1e9}, {"timeout": 5}, {"linger_ms": -1}],
)
@both_apis
@limited
async def test_wrong_options_are_refused(client: ottla.Client, options: dict[str, Any]) -> None:
    with pytest.raises(ottla.ConfigError):
        client.transaction("options", **options)


@pytest.mark.parametrize("name", ["", None, "x" * 2000])
@both_apis
@limited
async def test_wrong_ids_are_refused(client: ottla.Client, name: Any) -> None:
    with pytest.raises(ottla.ConfigError, match="transactional_id"):
        client.transaction(name)


# --- a commit without an answer --------------------------------------------------------------------------------------


async def commit_unnoticed(client: ottla.Client, name: str, asked: Asked, lost: str) -> None:
    async def commits() -> None:
        async with client.transaction(name) as tx:
            give_up_commit_soon(tx)
            await tx.send(name, b"first", partition=0)
            setattr(asked, lost, True)

    with pytest.raises(ottla.CommitUnknown):
        await commits()
    setattr(asked, lost, False)
    asked.take()


@pytest.mark.parametrize("lost", ["is_cut", "is_deaf"])
@limited
async def test_the_next_transaction_finds_out_how_the_last_one_ended(
    client: ottla.Client, asked: Asked, lost: str
) -> None:
    name = f"unknown-{lost}"
    await commit_unnoticed(client, name, asked, lost)
    async with client.transaction(name) as tx:
        await tx.send(name, b"second", partition=0)
    await until_over(client, name)
    arrived = lost == "is_deaf"
    assert await stored(client, name) == [b"first"] * arrived + [b"later", b"second"]
    assert asked.take() == [InitTransactionsRequest] + [EndTransactionRequest] * (1 + arrived)


@limited
async def test_after_an_unknown_commit_another_client_may_have_the_id(
    client: ottla.Client, asked: Asked, servers: LocalCluster
) -> None:
    await commit_unnoticed(client, "gone", asked, "is_deaf")
    async with ottla.connect(servers) as second, second.transaction("gone") as other:
        await other.send("gone", b"second", partition=0)
        with pytest.raises(ottla.Fenced):
            await client.transaction("gone").__aenter__()
    await until_over(client, "gone")
    assert await stored(client, "gone") == [b"first", b"later", b"second"]


def refuse_commits(monkeypatch: pytest.MonkeyPatch, script: list[str]) -> None:
    """Let a deposed coordinator of 0.3.0 get the attempts marked "stale", until the client looks it up again."""
    ask = CoordinatorConnection.ask

    async def scripted(coordinator: CoordinatorConnection, request: Any, kind: Any, *, timeout_s: float) -> Any:
        step = script.pop(0) if script and isinstance(request, EndTransactionRequest) else ""
        if step == "stale":
            coordinator._broker = DEPOSED
        if coordinator._broker == DEPOSED:
            return TransactionResponse(ErrorCode.INVALID_TXN_STATE, message="there is no transaction to commit")
        response = await ask(coordinator, request, kind, timeout_s=timeout_s)
        if step == "lost":
            raise ottla.ConnectionLost("the response was lost.")
        return response

    monkeypatch.setattr(CoordinatorConnection, "ask", scripted)


@pytest.mark.parametrize("script", [["stale"], ["stale", "stale"], ["lost", "stale"]], ids="-".join)
@both_apis
@limited
async def test_a_commit_that_a_deposed_coordinator_refuses_goes_to_its_successor(
    client: ottla.Client, monkeypatch: pytest.MonkeyPatch, script: list[str]
) -> None:
    name = "-".join(script)
    refuse_commits(monkeypatch, [*script])
    async with client.transaction(name) as tx:
        await tx.send(name, b"kept", partition=0)
    await until_over(client, name)
    assert await stored(client, name) == [b"kept", b"later"]


@both_apis
@limited
async def test_a_commit_that_is_always_refused_is_aborted(
    client: ottla.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transactional_id, "STALE_RETRIES", 2)
    refuse_commits(monkeypatch, ["stale"] * 3)
    with pytest.raises(ottla.TransactionAborted, match="no transaction to commit"):
        async with client.transaction("always-refused") as tx:
            await tx.send("always-refused", b"dropped", partition=0)
    await until_over(client, "always-refused")
    assert await stored(client, "always-refused") == [b"later"]


# --- without asyncio -------------------------------------------------------------------------------------------------


def test_the_blocking_twin(servers: LocalCluster) -> None:
    def fails(client: sync.Client) -> None:
        with client.transaction("blocking") as tx:
            tx.send("blocking", b"c", partition=0)
            raise KeyError

    def sends_a_number(client: sync.Client) -> None:
        with client.transaction("blocking", value=str) as tx:
            tx.send("blocking", "d", partition=0)
            assert isinstance(tx.send_nowait("blocking", 5).exception(), ottla.UnencodableRecord)  # type: ignore[arg-type]

    with sync.connect(servers) as client:
        with client.transaction("blocking", value=str) as tx:
            assert tx.send("blocking", "a", partition=0).offset == 0
            future = tx.send_nowait("blocking", "b", partition=0)
        assert future.result().offset == 1
        with pytest.raises(KeyError):
            fails(client)
        with pytest.raises(ottla.TransactionAborted, match="5 is not of type str"):
            sends_a_number(client)
        with client.producer() as producer:
            producer.send("blocking", b"later", partition=0)
        with client.consumer("blocking") as consumer:
            assert [next(consumer).value for _ in range(3)] == [b"a", b"b", b"later"]
