"""The blocking SDK hands records over in bulk, and its lazy futures behave as those of ``concurrent.futures`` do."""

import asyncio
import concurrent.futures
import itertools
import logging
import sys
import threading
from concurrent.futures import CancelledError, ThreadPoolExecutor, as_completed, wait
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

from ottla.client import sync
from ottla.client.blocking import handover
from ottla.client.blocking.handover import Handover, SendFuture
from ottla.client.produce.waiters import UNOBSERVED, Receipt
from ottla.client.testing import cluster
from tests.helpers.calls import counted_calls
from tests.helpers.polling import DEADLINE_S, wait_until


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1) as running:
        yield running


@pytest.fixture
def client(servers):
    with sync.connect(servers) as connected:
        yield connected


@pytest.fixture
def topic(client, request):
    name = "".join(letter if letter.isalnum() else "-" for letter in request.node.name)
    client.admin.create_topic(name, partitions=1)
    return name


@pytest.fixture
def sleeps(monkeypatch):
    """Replace the time of ``send_nowait``. Each of its sleeps takes a second, and is listed."""
    slept = []
    monkeypatch.setattr(handover, "time", SimpleNamespace(sleep=slept.append))
    monkeypatch.setattr(handover, "_monotonic", lambda: len(slept))
    return slept


def values_in(client, topic):
    with client.consumer(topic) as consumer:
        return [record.value for record in consumer.read_to_end()]


@contextmanager
def loop_blocked(client):
    entered, may_go_on = threading.Event(), threading.Event()
    client._background.call_soon(lambda: (entered.set(), may_go_on.wait(DEADLINE_S)))
    assert entered.wait(DEADLINE_S)
    try:
        yield
    finally:
        may_go_on.set()


@contextmanager
def paused(servers):
    servers.pause(1)
    try:
        yield
    finally:
        servers.resume(1)


# --- records ----------------------------------------------------------------------------------------------------------


def test_many_records_wake_the_loop_once_and_create_no_condition(client, topic):
    with client.producer() as producer, loop_blocked(client), counted_calls() as calls:
        futures = [producer.send_nowait(topic, b"v") for _ in range(300)]
    assert (calls["LoopThread.call_soon"], calls["Condition.__init__"]) == (1, 0)
    assert [future.result().offset for future in futures] == list(range(300))


def test_a_flush_covers_a_record_whose_wakeup_another_thread_still_owes(client, topic):
    with client.producer() as producer:
        client._background.due[producer._handover._take] = None
        future = producer.send_nowait(topic, b"v")
        producer.flush()
        assert future.done()


@pytest.mark.parametrize("buffer_bytes", [2_000, 1 << 20])
def test_all_calls_of_all_threads_keep_their_order(client, topic, buffer_bytes):
    turn, numbers = threading.Lock(), itertools.count()

    def send(_):
        for way in (*["nowait"] * 20, "columns_nowait", *["nowait"] * 20, "send", "nowait", "columns"):
            with turn:
                value = b"%d" % next(numbers)
                if way.startswith("columns"):
                    getattr(producer, f"send_{way}")(topic, [value])
                else:
                    (producer.send if way == "send" else producer.send_nowait)(topic, value)

    with client.producer(buffer_bytes=buffer_bytes, on_error="raise") as producer, ThreadPoolExecutor(4) as pool:
        list(pool.map(send, range(4)))
    assert values_in(client, topic) == [b"%d" % number for number in range(4 * 44)]


def test_a_small_record_does_not_overtake_one_that_waits_for_space(client, servers, topic):
    values = [b"a" * 400, b"b" * 600, b"c"]
    with client.producer(buffer_bytes=1_000) as producer, paused(servers):
        for value in values:
            producer.send_nowait(topic, value)
            producer.metrics()  # the loop takes each record by itself
    assert values_in(client, topic) == values


def test_a_flush_covers_records_that_have_just_begun_to_wait_for_space(client, topic):
    async def send_and_flush():
        futures = [producer.send_nowait(topic, b"x" * 400) for _ in range(3)]
        producer._handover._take()  # as for another thread, after the task of the flush was created
        await producer._inner.flush()
        return [future.done() for future in futures]

    with client.producer(buffer_bytes=500) as producer:
        producer.send(topic, b"v")
        assert client._background.run(send_and_flush) == [True] * 3


def test_headers_may_be_changed_after_the_call(client, topic):
    headers = {}
    with client.producer() as producer, loop_blocked(client):
        for value in (b"a", b"b"):
            headers["h"] = value
            producer.send_nowait(topic, value, headers=headers)
    with client.consumer(topic) as consumer:
        assert [dict(record.headers)["h"] for record in consumer.read_to_end()] == [b"a", b"b"]


def test_an_error_that_send_raises_is_not_logged_or_raised_again(client, topic, caplog):
    with client.producer(on_error="raise") as producer:
        with pytest.raises(TypeError, match="not bytes"):
            producer.send(topic, "text")
        with pytest.raises(sync.RequestFailed):
            producer.send("no spaces", b"v")
    assert "failed" not in caplog.text


def test_a_caller_that_outruns_the_loop_waits_instead_of_failing(client, topic, monkeypatch):
    monkeypatch.setattr(handover, "UNRESOLVED_MAX", 50)
    monkeypatch.setattr(handover, "STALLED_S", DEADLINE_S)
    with client.producer(linger_ms=600_000) as producer:
        futures = []
        for _ in range(500):
            futures.append(producer.send_nowait(topic, b"v"))
            assert len(futures) <= 50 or futures[-51].done()
    assert len(values_in(client, topic)) == 500


def test_without_acknowledgements_only_the_first_call_waits_for_its_buffer_full(
    client, servers, topic, monkeypatch, sleeps
):
    monkeypatch.setattr(handover, "UNRESOLVED_MAX", 3)
    with client.producer() as producer:
        with paused(servers):
            for _ in range(3):
                producer.send_nowait(topic, b"v")
            for _ in range(5):
                with pytest.raises(sync.BufferFull):
                    producer.send_nowait(topic, b"refused")
        producer.flush()
        producer.send_nowait(topic, b"v")
    assert (len(sleeps), values_in(client, topic)) == (10, [b"v"] * 4)


def test_no_call_waits_if_the_outage_is_old_when_the_limit_is_reached(client, servers, topic, monkeypatch, sleeps):
    monkeypatch.setattr(handover, "UNRESOLVED_MAX", 1)
    with client.producer() as producer, paused(servers):
        producer.send_nowait(topic, b"v")
        sleeps += [None] * 60
        with pytest.raises(sync.BufferFull):
            producer.send_nowait(topic, b"refused")
    assert len(sleeps) == 60


def test_large_records_wait_for_space_instead_of_filling_the_memory(client, topic, monkeypatch):
    monkeypatch.setattr(handover, "CHECK_INTERVAL_BYTES", 20_000)
    monkeypatch.setattr(handover, "STALLED_S", DEADLINE_S)
    with client.producer(buffer_bytes=50_000) as producer:
        futures = []
        for _ in range(100):
            futures.append(producer.send_nowait(topic, b"x" * 10_000))
            assert len(futures) <= 20 or futures[-21].done()
    assert len(values_in(client, topic)) == 100


def test_in_an_outage_a_full_buffer_makes_only_one_call_wait(client, servers, topic, monkeypatch, sleeps):
    monkeypatch.setattr(handover, "CHECK_INTERVAL_BYTES", 2_000)
    with client.producer(buffer_bytes=5_000) as producer, paused(servers):
        for _ in range(30):
            producer.send_nowait(topic, b"x" * 2_000)
            producer.metrics()
    assert (len(sleeps), len(values_in(client, topic))) == (10, 30)


@pytest.mark.parametrize(
    "record",
    [(b"x" * 2_000,), (b"x" * 500, b"k" * 500, {"a": b"x" * 499, "b": "x" * 499})],
    ids=["value", "key and headers"],
)
def test_in_an_outage_the_memory_of_large_records_is_bounded(client, servers, topic, monkeypatch, sleeps, record):
    monkeypatch.setattr(handover, "CHECK_INTERVAL_BYTES", 2_000)
    monkeypatch.setattr(handover, "STALLED_BYTES_MAX", 20_000)
    with client.producer(buffer_bytes=5_000) as producer:
        for _ in range(2):
            accepted = []
            with paused(servers):
                for _ in range(30):
                    with suppress(sync.BufferFull):
                        accepted.append(producer.send_nowait(topic, *record))
                    producer.metrics()
            producer.flush()
            assert 10 <= len(accepted) <= 13


def test_a_log_handler_may_make_the_first_send(servers, topic):
    handler, loggers = logging.Handler(), [logging.getLogger(name) for name in ("asyncio", topic)]
    handler.emit = lambda record: producer.send_nowait(topic, record.getMessage().encode())
    client = sync.connect(servers)
    producer = client.producer()
    try:
        for logger in loggers:
            logger.addHandler(handler)
            logger.setLevel("DEBUG")
        loggers[1].debug("hello")
    finally:
        for logger in loggers:
            logger.removeHandler(handler)
            logger.setLevel("NOTSET")
    with client:
        producer.flush()
        assert values_in(client, topic)[0] == b"hello"


def test_records_beyond_the_buffer_fail_at_the_delivery_timeout(client, servers, topic):
    with client.producer(buffer_bytes=1_000, delivery_timeout_s=0.05, on_error="log") as producer, paused(servers):
        futures = [producer.send_nowait(topic, b"x" * 400) for _ in range(50)]
        futures[-1].cancel()
        producer.flush()
        assert all(isinstance(future.exception(0), sync.OttlaError) for future in futures[:-1])
        assert producer.metrics().records_failed >= 49


def test_a_cancelled_record_that_waits_for_space_is_not_sent(client, servers, topic):
    with client.producer(buffer_bytes=500) as producer, paused(servers):
        futures = [producer.send_nowait(topic, letter * 400) for letter in (b"a", b"b", b"c")]
        assert futures[1].cancel()
    assert values_in(client, topic) == [b"a" * 400, b"c" * 400]


def test_closing_the_client_resolves_the_records_of_an_open_transaction(servers, topic):
    client = sync.connect(servers)
    transaction = client.transaction(topic, buffer_bytes=500, linger_ms=600_000).__enter__()
    transaction.send(topic, b"v")
    with paused(servers):
        futures = [transaction.send_nowait(topic, b"x" * 400) for _ in range(3)]
        client._background.stop()
    assert all(isinstance(future.exception(0), sync.OttlaError) for future in futures)
    with pytest.raises(sync.OttlaError):
        transaction.send_nowait(topic, b"v")


@pytest.mark.parametrize("fault", ["cancelled", "invalid", "invalid beyond the buffer"])
def test_a_transaction_does_not_commit_without_a_record(client, topic, fault):
    def send():
        with client.transaction(topic, buffer_bytes=500) as transaction, loop_blocked(client):
            for _ in range(3 if "beyond" in fault else 0):
                transaction.send_nowait(topic, b"x" * 400)
            future = transaction.send_nowait(topic, b"v" if fault == "cancelled" else "text")
            if fault == "cancelled":
                assert future.cancel()

    with pytest.raises(sync.TransactionAborted):
        send()


def test_an_invalid_delay_aborts_a_transaction_even_if_it_is_caught(client, topic):
    aborted, invalid = pytest.raises(sync.TransactionAborted), pytest.raises(sync.ConfigError)
    with aborted, client.transaction(topic) as transaction, invalid:
        transaction.send(topic, b"v", delay_s="soon")


# --- futures ----------------------------------------------------------------------------------------------------------


def test_futures_work_with_the_functions_of_the_standard_library(client, topic):
    called = []
    with client.producer(on_error="log") as producer:
        with loop_blocked(client):
            futures = [producer.send_nowait(topic, value) for value in (b"a", "text", b"b", b"c", b"d")]
            futures[0].add_done_callback(called.append)
            assert "pending" in repr(futures[0])
            assert not wait(futures[:3], timeout=0).done
            with pytest.raises(TimeoutError):
                futures[2].result(timeout=0)
        assert set(as_completed(futures[:3], DEADLINE_S)) == set(futures[:3])
    futures[3].add_done_callback(called.append)
    assert called == [futures[0], futures[3]]
    assert isinstance(futures[4], concurrent.futures.Future)
    assert wait(futures, timeout=0).done == set(futures)
    assert not futures[4].cancel()
    with pytest.raises(TypeError):
        futures[1].result()

    async def wrapped():
        return await asyncio.wrap_future(futures[4])

    assert asyncio.run(wrapped()).offset == 3


def test_a_cancelled_future_stays_cancelled_and_its_failure_is_logged(client, caplog):
    with client.producer(on_error="log") as producer, loop_blocked(client):
        future = producer.send_nowait("no spaces", b"v")
        assert (future.cancel(), future.cancel(), wait([future], timeout=0).done) == (True, True, {future})
    with pytest.raises(CancelledError):
        future.result()
    assert "1 record for no spaces failed" in caplog.text


def test_a_callback_may_send(client, topic):
    with client.producer() as producer:
        with loop_blocked(client):
            producer.send_nowait(topic, b"a").add_done_callback(lambda _: producer.send_nowait(topic, b"b"))
        wait_until(lambda: producer.metrics().records_acknowledged == 2)


def test_a_callback_may_wait_for_the_loop_and_flush_waits_for_the_callback(client, topic):
    stored = []
    with client.producer() as producer:
        with loop_blocked(client):
            producer.send_nowait(topic, b"a").add_done_callback(lambda _: stored.append(producer.send(topic, b"b")))
        producer.flush()
        assert [each.topic for each in stored] == [topic]


def test_a_callback_may_log_while_a_log_handler_flushes(client, topic):
    logger, handler, emitted = logging.Logger("shop"), logging.Handler(), []

    def emit(record):
        if record.msg == "first":
            with loop_blocked(client):
                producer.send_nowait(topic, b"a").add_done_callback(lambda _: logger.warning("second"))
        producer.flush()
        emitted.append(record.msg)

    handler.emit = emit
    logger.addHandler(handler)
    with client.producer() as producer:
        logger.warning("first")
    assert emitted == ["first", "second"]


@pytest.mark.parametrize("linked", ["never", "before", "meanwhile", "meanwhile, and resolved later"])
def test_an_outcome_is_published_once_wherever_it_interrupts_the_first_observer(linked):
    for line in itertools.count():
        counter = Handover(None, SimpleNamespace(due={}), None)
        future, called, left = SendFuture(counter), [], itertools.count(line, -1)
        waiters = [future if linked == "never" else UNOBSERVED]
        receipt, is_notifying = Receipt(waiters, None), threading.Event()

        def resolve(waiters=waiters, receipt=receipt, is_notifying=is_notifying):
            receipt.complete(lambda _: "stored", 1)
            waiter = waiters[0]
            is_notifying.set()
            waiter.settle("stored")

        def in_loop(future=future, receipt=receipt, resolve=resolve, is_notifying=is_notifying):
            if linked.startswith("meanwhile"):
                future.link(receipt, 0)
            is_notifying.set() if "later" in linked else resolve()

        if linked == "before":
            future.link(receipt, 0)
        loop_thread = threading.Thread(target=in_loop)

        def trace(frame, event, _, left=left, loop_thread=loop_thread, is_notifying=is_notifying):
            if (
                event == "line"
                and frame.f_code.co_name in ("_listen", "_note_observed", "watch", "done")
                and next(left) == 0
            ):
                loop_thread.start()
                assert is_notifying.wait(DEADLINE_S)
                loop_thread.join()
            return trace

        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            future.add_done_callback(called.append)
        finally:
            sys.settrace(previous)
        if loop_thread.ident is None:
            break
        loop_thread.join()
        resolve() if "later" in linked else None
        assert (called, future.done(), future.result(0), counter.resolved) == ([future], True, "stored", 1), line
    assert line > 6
