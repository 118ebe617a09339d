"""A record that is not stored is logged and counted, and with on_error="raise" a flush raises that."""

import asyncio
import pickle
import re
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
    with sync.connect(servers) as client, client.producer(key=str) as producer:
        if is_known:
            producer.send("t", b"v")
        futures = [FAULTS[fault](producer) for _ in range(30)]
        producer.flush()
        assert (logged(caplog), producer.metrics().records_failed) == (30, 30)
        assert len(caplog.records) < 30, "failures of one kind are logged together"
        assert all(future.exception() for future in futures)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("end", ["flush", "block", "client"])
def test_the_blocking_sdk_raises_once_if_asked(servers, fault, end):
    with sync.connect(servers) as client:
        producer = client.producer(key=str, on_error="raise")
        futures = [FAULTS[fault](producer) for _ in range(3)]
        with pytest.raises(ottla.DeliveryFailed, match="3 records failed") as raised:
            {"flush": producer.flush, "block": lambda: producer.__exit__(None, None, None), "client": client.close}[
                end
            ]()
        assert (raised.value.count, raised.value.__cause__) == (3, futures[-1].exception())


async def test_the_asyncio_sdk_logs_and_raises_what_send_has_not_raised(servers, caplog):
    async with ottla.connect(servers) as client, client.producer(on_error="raise") as producer:
        with pytest.raises(ottla.RequestFailed):
            await producer.send("no spaces", b"v")
        with pytest.raises(ottla.RequestFailed):
            await producer.send_columns("no spaces", [b"v"] * 5)
        await producer.flush()
        assert logged(caplog) == 0
        producer.send_nowait("no spaces", b"v")
        producer.send_columns_nowait("no spaces", [b"v"] * 5)
        errors = await asyncio.gather(producer.flush(), producer.flush(), return_exceptions=True)
        assert [error.count for error in errors] == [6, 6], "each task that flushes learns of it"
        assert (logged(caplog), producer.metrics().records_failed) == (6, 12)


async def test_the_failure_of_a_cancelled_send_is_logged(servers, caplog):
    async with ottla.connect(servers) as client, client.producer() as producer:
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
        async with client.producer(value=ottla.Avro(Event), delivery_timeout_s=120 if recovers else 0.1) as producer:
            future = producer.send_nowait("events", event)
        assert (future.exception() is None) == recovers
        if recovers:
            async with client.consumer("events", value=ottla.Avro(Event)) as consumer:
                assert (await anext(consumer)).value == event


async def test_the_exception_of_the_block_is_not_replaced(servers, caplog):
    async def fail():
        async with ottla.connect(servers) as client, client.producer(on_error="raise") as producer:
            producer.send_nowait("no spaces", b"v")
            client.producer(on_error="raise").send_nowait("no spaces", b"v")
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
        with client.producer(buffer_bytes=4_000, linger_ms=0, on_error="raise") as producer:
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
