"""A record that is not stored is logged and counted, and the flush of its sender raises that."""

import asyncio
import gc
import pickle
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from datetime import UTC, datetime

import pydantic
import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.produce import record_placement
from ottla.client.testing import cluster

TOO_LARGE = b"x" * 2_000_000


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1) as running:
        yield running


def logged(caplog):
    """Return the number of records that the log reports as failed."""
    return sum(int(count) for count in re.findall(r"(\d+) records? for .+ failed", caplog.text))


FAULTS = {
    "encoding": lambda producer: producer.send_nowait("t", b"v", key=7),
    "size": lambda producer: producer.send_nowait("t", TOO_LARGE),
    "topic": lambda producer: producer.send_nowait("no spaces", b"v"),
    "partition": lambda producer: producer.send_nowait("t", b"v", partition=9),
    "delay": lambda producer: producer.send_nowait("t", b"v", delay_s=-1),
    "columns": lambda producer: producer.send_columns_nowait("t", [b"v"], keys=[7]),
}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("is_known", [False, True])
def test_the_blocking_sdk_logs_and_counts_each_failure(servers, caplog, fault, is_known):
    with sync.connect(servers) as client, client.producer(key=str, on_error="log") as producer:
        if is_known:
            producer.send("t", b"v")
        futures = [FAULTS[fault](producer) for _ in range(30)]
        producer.flush()
        assert (logged(caplog), producer.metrics().records_failed) == (30, 30)
        assert len(caplog.records) < 30, "failures of one kind are logged together"
        assert all(future.exception() for future in futures)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("end", ["flush", "block", "client"])
def test_the_blocking_sdk_raises_once(servers, fault, end):
    with sync.connect(servers) as client:
        producer = client.producer(key=str)
        futures = [FAULTS[fault](producer) for _ in range(3)]
        with pytest.raises(ottla.DeliveryFailed, match="3 records failed") as raised:
            {"flush": producer.flush, "block": lambda: producer.__exit__(None, None, None), "client": client.close}[
                end
            ]()
        assert (raised.value.count, raised.value.__cause__) == (3, futures[-1].exception())


async def test_the_asyncio_sdk_logs_and_raises_what_send_has_not_raised(servers, caplog):
    async with ottla.connect(servers) as client, client.producer() as producer:
        with pytest.raises(ottla.RequestFailed):
            await producer.send("no spaces", b"v")
        with pytest.raises(ottla.RequestFailed):
            await producer.send_columns("no spaces", [b"v"] * 5)
        await producer.flush()
        assert logged(caplog) == 0
        producer.send_nowait("no spaces", b"v")
        producer.send_columns_nowait("no spaces", [b"v"] * 5)
        with pytest.raises(ottla.DeliveryFailed, match="6 records failed"):
            await producer.flush()
        assert (logged(caplog), producer.metrics().records_failed) == (6, 12)


async def test_simultaneous_failures_that_send_has_raised_are_not_raised_again(servers, caplog):
    async with ottla.connect(servers) as client:
        await client.admin.create_topic("wide", 8, config={"restore.backup": "restoring:0a"})  # it takes no records
        async with client.producer(delivery_timeout_s=1) as producer:
            sends = (producer.send("wide", b"v", partition=number) for number in range(8))
            errors = await asyncio.gather(*sends, return_exceptions=True)
    assert [isinstance(error, ottla.OttlaError) for error in errors] == [True] * 8
    assert logged(caplog) == 0


async def test_the_failure_of_a_cancelled_send_is_logged(servers, caplog):
    async with ottla.connect(servers) as client, client.producer(on_error="log") as producer:
        task = asyncio.create_task(producer.send("no spaces", b"v"))
        await asyncio.sleep(0)
        task.cancel()
    assert logged(caplog) == 1


async def test_a_thread_without_an_event_loop_is_told_what_to_use(servers):
    async with ottla.connect(servers) as client, client.producer() as producer:
        await producer.send("t", b"v")
        with pytest.raises(ottla.OttlaError, match=r"ottla\.client\.sync"):
            await asyncio.to_thread(producer.send_nowait, "t", b"v")


@pytest.mark.parametrize("recovers", [True, False])
async def test_a_record_waits_for_its_schema_until_the_delivery_timeout(servers, monkeypatch, recovers):
    class Event(pydantic.BaseModel):
        at: pydantic.AwareDatetime

    failures, framed = [ottla.ConnectFailed([("a:1", "refused")])] * 2, record_placement.framed

    async def in_outage(record):
        if failures:
            raise failures.pop() if recovers else failures[0]
        return await framed(record)

    monkeypatch.setattr(record_placement, "framed", in_outage)
    event = Event(at=datetime.now(UTC))
    async with ottla.connect(servers) as client:
        await client.cluster.topic("events", auto_create=True)
        options = {"delivery_timeout_s": 120 if recovers else 0.1, "on_error": "log"}
        async with client.producer(value=ottla.Avro(Event), **options) as producer:
            future = producer.send_nowait("events", event)
        assert (future.exception() is None) == recovers
        if recovers:
            async with client.consumer("events", value=ottla.Avro(Event)) as consumer:
                assert (await anext(consumer)).value == event


async def test_the_first_lookup_ends_at_the_delivery_timeout(servers):
    async with ottla.connect(servers) as client, client.producer(delivery_timeout_s=0.05) as producer:
        servers.pause(1)
        try:
            with pytest.raises(ottla.DeliveryTimeout, match="never sent"):
                await producer.send("t", b"v")
        finally:
            servers.resume(1)


async def test_the_exception_of_the_block_is_not_replaced(servers, caplog):
    async def fail():
        async with ottla.connect(servers) as client, client.producer() as producer:
            producer.send_nowait("no spaces", b"v")
            client.producer().send_nowait("no spaces", b"v")
            raise LookupError

    with pytest.raises(LookupError):
        await fail()
    assert logged(caplog) == 2


async def test_closing_the_client_flushes_its_producers(servers):
    async with ottla.connect(servers) as client:
        future = client.producer(linger_ms=600_000).send_nowait("t", b"v")
    assert future.result().topic == "t"


def test_flush_waits_for_records_beyond_the_buffer_and_they_keep_their_order(servers):
    values = [b"%03d" % number + b"." * (900 if number % 2 else 0) for number in range(200)]
    with sync.connect(servers) as client:
        with client.producer(buffer_bytes=4_000, linger_ms=0) as producer:
            for value in values:
                producer.send_nowait("full", value)
        with client.consumer("full") as consumer:
            assert [record.value for record in consumer.read_to_end()] == values


def test_a_blocking_transaction_does_not_commit_without_a_refused_record(servers):
    def send():
        with sync.connect(servers) as client, client.transaction("refused") as transaction:
            transaction.send_nowait("t", b"v")
            transaction.send_nowait("t", b"v", delay_s=-1)

    with pytest.raises(ottla.TransactionAborted):
        send()


def test_a_record_for_a_blocking_transaction_that_has_ended_fails(servers, caplog):
    with sync.connect(servers) as client:
        with client.transaction("ended") as transaction:
            pass
        assert isinstance(transaction.send_nowait("t", b"v").exception(60), ottla.OttlaError)
    assert "was not sent" in caplog.text


# --- shared producers -------------------------------------------------------------------------------------------------

REFUSED = {
    "before a batch": lambda producer: producer.send_nowait("no spaces", b"v"),
    "columns": lambda producer: producer.send_columns_nowait("no spaces", [b"v"]),
    "in a shared batch": lambda producer: producer.send_nowait("shared", b"v"),  # a compacted topic needs keys
}
COMPACTED = {"cleanup.policy": "compact"}


async def failed_count(producer):
    (error,) = await asyncio.gather(producer.flush(), return_exceptions=True)
    return 0 if error is None else error.count


@pytest.mark.parametrize("fault", REFUSED)
async def test_a_task_gets_only_the_failures_of_its_own_records(servers, fault):
    async def request(count):
        producer.send_nowait("shared", b"v", key=b"k")
        for _ in range(count):
            REFUSED[fault](producer)
        return await failed_count(producer), await failed_count(producer)

    async with ottla.connect(servers) as client, client.producer() as producer:
        await client.admin.create_topic("shared", config=COMPACTED, exist_ok=True)
        await producer.send("shared", b"v", key=b"k")
        assert await asyncio.gather(*map(request, (0, 2, 0, 1))) == [(0, 0), (2, 0), (0, 0), (1, 0)]


async def in_a_task_group(*coroutines):
    async with asyncio.TaskGroup() as tasks:
        for coroutine in coroutines:
            tasks.create_task(coroutine)


@pytest.mark.parametrize("fault", REFUSED)
@pytest.mark.parametrize("together", [asyncio.gather, in_a_task_group])
async def test_a_task_gets_the_failures_of_the_tasks_that_it_has_waited_for(servers, fault, together):
    async def send():
        REFUSED[fault](producer)

    async def send_and_flush():
        await send()
        assert await failed_count(producer) == 1

    async def request(count):
        await together(send_and_flush(), *(send() for _ in range(count)))
        await together(nested(count))
        return await failed_count(producer), await failed_count(producer)

    async def nested(count):
        await together(*(send() for _ in range(count)))

    async with ottla.connect(servers) as client, client.producer() as producer:
        await client.admin.create_topic("shared", config=COMPACTED, exist_ok=True)
        await producer.send("shared", b"v", key=b"k")
        assert await asyncio.gather(*map(request, (0, 20, 0, 1))) == [(0, 0), (40, 0), (0, 0), (2, 0)]


def test_a_middleware_gets_the_failures_of_its_request(servers):
    import fastapi
    from fastapi.testclient import TestClient

    @asynccontextmanager
    async def lifespan(app):
        async with ottla.connect(servers) as client, client.producer() as app.state.producer:
            yield

    app = fastapi.FastAPI(lifespan=lifespan)

    @app.middleware("http")
    async def flush(request, call_next):
        response = await call_next(request)
        await app.state.producer.flush()
        return response

    @app.post("/{topic}")
    async def post(topic: str):
        app.state.producer.send_nowait(topic, b"v")

    with TestClient(app, raise_server_exceptions=False) as web:
        assert [web.post(f"/{topic}").status_code for topic in ("valid", "no spaces", "valid")] == [200, 500, 200]


@pytest.mark.parametrize("fault", [*REFUSED, "encoding"])
def test_a_thread_gets_only_the_failures_of_its_own_records(servers, fault):
    with sync.connect(servers) as client, ThreadPoolExecutor(1) as ann, ThreadPoolExecutor(1) as bob:
        client.admin.create_topic("shared", config=COMPACTED, exist_ok=True)
        producer = bob.submit(client.producer, key=str, linger_ms=600_000).result()
        bob.submit(producer.send, "shared", b"v", "k").result()
        bob.submit(producer.send_nowait, "shared", b"v", "k").result()
        ann.submit((FAULTS | REFUSED)[fault], producer).result()
        assert bob.submit(producer.flush).exception() is None
        assert ann.submit(producer.flush).exception().count == 1


@pytest.mark.parametrize("end", ["flush", "close"])
async def test_the_owner_gets_the_failures_of_tasks_that_have_not_flushed(servers, end):
    async def request():
        await asyncio.wait([producer.send_nowait("no spaces", b"v")])

    async with ottla.connect(servers) as client, client.producer() as producer:
        for _ in range(5):
            await asyncio.gather(*(request() for _ in range(20)))
            gc.collect(1)
        assert len(producer._failures._unraised) < 100, "tasks that have ended share one entry"
        assert await asyncio.create_task(failed_count(producer)) == 0
        with pytest.raises(ottla.DeliveryFailed, match="100 records failed"):
            await getattr(producer, end)()


def test_the_owner_and_the_sender_both_get_the_failure_of_a_thread(servers):
    with sync.connect(servers) as client, client.producer() as producer, ThreadPoolExecutor(1) as pool:
        pool.submit(producer.send_nowait, "no spaces", b"v").result()
        with pytest.raises(ottla.DeliveryFailed, match="1 record failed"):
            producer.flush()
        assert pool.submit(producer.flush).exception().count == 1


# --- pickling ---------------------------------------------------------------------------------------------------------


class Foreign(Exception):
    """An exception that pickle cannot restore, as those of many libraries."""

    def __init__(self, first, second):
        super().__init__(f"{first} {second}")


def subclasses(kind):
    return {kind}.union(*map(subclasses, kind.__subclasses__()))


def test_every_error_class_survives_pickling():
    exported = [getattr(ottla, name) for name in ottla.__all__]  # this loads their modules
    kinds = {kind for kind in subclasses(ottla.OttlaError) if kind.__module__.startswith("ottla.")}
    assert kinds >= {kind for kind in exported if isinstance(kind, type) and issubclass(kind, ottla.OttlaError)}
    for kind in kinds:
        error = kind.__new__(kind)
        ottla.OttlaError.__init__(error, "it failed", hint="Try again.", retriable=True)
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), copy.args, vars(copy)) == (kind, error.args, vars(error))


@pytest.mark.parametrize(
    "error",
    [
        ottla.RecordTooLarge(2, 1),
        ottla.ConnectFailed([("a:1", "refused")]),
        ottla.NotAuthorized(ottla.ErrorCode.TOPIC_AUTHORIZATION_FAILED, "no"),
        ottla.UndecodableRecord("t", 1, 2, "value", Foreign("not", "JSON")),
        ottla.LockLost("1.2.3.4"),
        ottla.DeliveryFailed("3 records failed", 3),
        ottla.Retry(reason="busy", delay_s=5),
        ottla.Reject("empty"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_error_keeps_its_text_and_fields(error):
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy).keys()) == (type(error), str(error), vars(error).keys())
    assert all(getattr(copy, name) == value for name, value in vars(error).items() if not isinstance(value, Foreign))
