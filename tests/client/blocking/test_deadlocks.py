"""The blocking SDK keeps working wherever Ctrl-C or a signal handler interrupts it, and inside ``logging``."""

import itertools
import logging
import re
import subprocess
import sys
import threading
from concurrent.futures import CancelledError, as_completed, wait
from contextlib import closing, suppress
from pathlib import Path
from traceback import walk_stack

import pytest

from ottla.client import sync
from ottla.client.blocking import deferred_logs
from ottla.client.blocking.threads import LoopThread
from ottla.client.testing import cluster
from tests.helpers.polling import DEADLINE_S, wait_until


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1) as running:
        yield running


def interrupted(call, handler, seen):
    """Run ``handler`` at the first line or return of ``call`` that is not in ``seen``. Returns whether there is one."""
    count, previous = len(seen), sys.gettrace()

    def trace(frame, event, _):
        place = frame.f_code, frame.f_lineno, event, frame.f_back.f_code
        if event in ("line", "return") and len(seen) == count and place not in seen and is_of_call(frame):
            seen.add(place)
            handler()
        return trace

    def is_of_call(frame):
        """Leave out the finalizers that the garbage collector runs, whose exceptions are only printed."""
        while frame.f_code is not call.__code__:
            if not re.match(r"ottla\.client|threading|concurrent|asyncio\.base_ev|tests", frame.f_globals["__name__"]):
                return False
            if frame.f_code.co_name == "__del__" or frame.f_code.co_name == "<genexpr>":
                return False
            frame = frame.f_back
        return True

    sys.settrace(trace)
    try:
        next(call() for _ in [0])  # a raise at the end of an except block leaves exc_info set; a generator has its own
    except KeyboardInterrupt:
        pass
    finally:
        sys.settrace(previous)
    return len(seen) > count


CALLS = {
    "send": lambda producer: producer.send("t", b"v"),
    "flush": lambda producer: (producer.send_nowait("t", b"v"), producer.flush()),
    "result": lambda producer: producer.send_nowait("t", b"v").result(),
    "callback": lambda producer: producer.send_nowait("t", b"v").add_done_callback(repr),
    "cancel": lambda producer: producer.send_nowait("t", b"v").cancel(),
    "wait": lambda producer: wait([producer.send_nowait("t", b"v")]),
    "as_completed": lambda producer: list(as_completed([producer.send_nowait("t", b"v")])),
}


def use(producer):
    producer.send("t", b"v")
    future = producer.send_nowait("t", b"v")
    producer.flush()
    assert future.done()


@pytest.mark.parametrize("call", CALLS)
def test_a_signal_handler_may_use_the_sdk_at_any_line(servers, call):
    with sync.connect(servers) as client, client.producer(linger_ms=1) as producer:
        seen = set()
        while interrupted(lambda: CALLS[call](producer), lambda: use(producer), seen):
            pass
    assert len(seen) > 20


@pytest.mark.parametrize("call", CALLS)
def test_after_ctrl_c_at_any_line_records_are_still_sent(servers, call):
    def send_and_raise():
        futures.append(producer.send_nowait("t", b"last words"))
        raise KeyboardInterrupt

    with sync.connect(servers) as client, client.producer(linger_ms=1) as producer:
        seen, futures = set(), []
        while True:
            with suppress(RuntimeError):  # an interrupted ``Event.wait`` of the standard library may raise it
                if not interrupted(lambda: CALLS[call](producer), send_and_raise, seen):
                    break
            assert wait(futures[-1:], DEADLINE_S).done
    assert len(seen) > 20


@pytest.mark.parametrize("handler", ["call", "raise", "close"])
def test_the_first_call_may_be_interrupted_at_any_line(servers, handler):
    def on_signal():
        if handler == "raise":
            raise KeyboardInterrupt
        client.close() if handler == "close" else client.producer().flush()

    def first_call():
        with suppress(*(sync.OttlaError, CancelledError) if handler == "close" else ()):
            client._background.call_without_starting(list)
            client.metrics()

    seen, before = set(), set(threading.enumerate())
    for count in itertools.count():
        with closing(sync.connect(servers)) as client:
            if not interrupted(first_call, on_signal, seen):
                assert count > 20
                break
    wait_until(lambda: not [each for each in set(threading.enumerate()) - before if each.name == "ottla-client"])


def interrupting_calls(call):
    """Repeat ``call`` with Ctrl-C at each line of the SDK's wait for its event loop, and then once without."""

    def on_signal():
        if any(frame.f_code is LoopThread.run.__code__ for frame, _ in walk_stack(sys._getframe())):
            raise KeyboardInterrupt

    seen = set()
    while interrupted(call, on_signal, seen):
        pass
    assert len(seen) > 20


@pytest.mark.slow
@pytest.mark.parametrize("way", ["jobs", "take", "batches", "decoded"])
def test_what_ctrl_c_keeps_from_the_program_comes_again(servers, way):
    def read():
        if way in ("jobs", "take"):
            offsets.add((next(reader) if way == "jobs" else reader.take()).offset)
        else:
            loops.append(reader.batches(1))
            offsets.add(next(loops[-1])[0].offset)
            reader.commit()

    def close_and_read():
        tracer = sys.gettrace()
        sys.settrace(None)  # the clean-up of a generator cannot raise
        loops.clear()
        sys.settrace(tracer)
        read()

    offsets, loops, count = set(), [], 400
    with sync.connect(servers) as client:
        with client.producer() as producer:
            producer.send_columns(way, [b"v"] * count)
        create = client.queue if way in ("jobs", "take") else client.consumer
        with create(way, group=way, value=str if way == "decoded" else None) as reader:
            interrupting_calls(close_and_read)
            while count - 1 not in offsets:
                close_and_read()
            loops.clear()
    assert offsets == set(range(count))


@pytest.mark.slow
def test_ctrl_c_leaves_no_transaction_open(servers):
    def transact():
        with client.transaction("interrupted"):
            pass

    def leave():
        transaction = client.transaction("interrupted")
        tracer = sys.gettrace()
        sys.settrace(None)
        with transaction:
            sys.settrace(tracer)

    with sync.connect(servers) as client:
        interrupting_calls(transact)
        interrupting_calls(leave)
        with client.transaction("interrupted") as transaction:
            assert transaction.send("interrupted", b"v").offset == 0


# --- logging ----------------------------------------------------------------------------------------------------------

LOGGING = """
import faulthandler, logging, logging.config, sys
import ottla.client.sync as ottla
faulthandler.dump_traceback_later(100, exit=True)
class ToTopic(logging.Handler):
    def __init__(self, waits):
        super().__init__()
        self.producer, self.waits = ottla.connect(sys.argv[1]).producer(value=str, on_error="log"), waits
    def emit(self, record):
        self.producer.send_nowait("logs", self.format(record))
        if self.waits: self.producer.flush()
    def flush(self): self.producer.flush()
def configure(): logging.config.dictConfig({"version": 1, "disable_existing_loggers": False})
unused = ToTopic(False)
configure()  # its flush is the client's first call
for waits, end in (False, configure), (True, list), (False, logging.shutdown), (False, list):
    logging.root.handlers = [handler := ToTopic(waits)]
    logging.warning("x" * 2_000_000)
    end()
    handler.producer.flush()
"""


def test_a_log_handler_may_flush_while_the_sdk_logs_a_failure(servers):
    command = [sys.executable, "-c", LOGGING, ",".join(servers)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
    with sync.connect(servers) as client, client.consumer("logs", value=str) as consumer:
        logged = "".join(record.value for record in consumer.read_to_end())
    assert (logged + done.stderr).count("1 record for logs failed") == 4


def test_a_call_does_not_wait_for_ever_for_a_handler_that_needs_its_lock(servers, monkeypatch):
    monkeypatch.setattr(deferred_logs, "WAIT_S", 0.01)
    handler, records = logging.Handler(), []
    handler.emit = records.append
    monkeypatch.setattr(logging.getLogger("ottla.client"), "handlers", [handler])
    with sync.connect(servers) as client, client.producer(on_error="log") as producer, handler.lock:
        producer.send_nowait("t", "not bytes")
        use(producer)
    wait_until(lambda: records)


def test_all_loggers_of_the_sdk_are_deferred():
    sources = "".join(path.read_text() for path in Path(sync.__file__).parent.rglob("*.py"))
    assert set(re.findall(r'getLogger\("(ottla\.client.*?)"', sources)) <= set(deferred_logs.LOGGERS)
