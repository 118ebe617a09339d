"""A program that ends before its records are acknowledged flushes them, or says how many are lost."""

import subprocess
import sys
from collections.abc import Iterator

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.nobody import NOBODY

pytestmark = pytest.mark.slow

BLOCKING = """
import sys
import ottla.client.sync as ottla
client = ottla.connect(sys.argv[1])
producer = client.producer(linger_ms=60_000)
for number in range(5):
    producer.send_nowait("forgotten", b"%d" % number)
"""
ASYNCIO = """
import asyncio, gc, sys
import ottla.client as ottla
async def main():
    producer = ottla.connect(sys.argv[1]).producer(linger_ms=60_000)
    for number in range(5):
        producer.send_nowait("forgotten", b"%d" % number)
asyncio.run(main())
"""
FORKED = BLOCKING + "import os\nif os.fork(): os.wait()\n"
LOST = "5 records were not acknowledged when the program ended, and may be lost. Call flush(), or use the producer in"


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster() as running:
        yield running


def stderr_of(program: str, servers: LocalCluster) -> str:
    command = [sys.executable, "-W", "ignore", "-c", program, ",".join(servers)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    return done.stderr


@pytest.mark.parametrize("program", [ASYNCIO, ASYNCIO + "gc.collect()"])
def test_lost_records_are_counted_once(servers: LocalCluster, program: str) -> None:
    assert stderr_of(program, servers).count(LOST) == 1


@pytest.mark.parametrize("program", [BLOCKING, FORKED])
def test_records_that_cannot_be_flushed_at_exit_are_counted_once(program: str) -> None:
    impatient = "import ottla.client.producer\nottla.client.producer.CANCELLED_FLUSH_S = 0.1\n"
    assert stderr_of(impatient + program, [NOBODY]).count(LOST) == 1


def test_a_blocking_producer_flushes_at_exit(servers: LocalCluster) -> None:
    by_name = [address.replace("127.0.0.1", "localhost") for address in servers]  # which needs a thread to resolve
    assert stderr_of(BLOCKING.replace("forgotten", "at-exit"), by_name) == ""
    with sync.connect(servers) as client, client.consumer("at-exit") as consumer:
        assert sorted(record.value for record in consumer.read_to_end()) == [b"0", b"1", b"2", b"3", b"4"]


IN_HANDLER = """
import atexit, sys
{}
import ottla.client.sync as ottla
producer = ottla.connect(sys.argv[1]).producer(linger_ms=60_000)
{}
producer.start()
"""
REGISTER = "atexit.register(lambda: [producer.send_nowait('handler', b'v') for _ in range(3)])"


@pytest.mark.parametrize("topic", ["before-import", "after-import"])
def test_the_records_of_an_exit_handler_are_flushed(servers: LocalCluster, topic: str) -> None:
    program = IN_HANDLER.format(*((REGISTER, "") if topic == "before-import" else ("", REGISTER)))
    assert stderr_of(program.replace("handler", topic), servers) == ""
    with sync.connect(servers) as client, client.consumer(topic) as consumer:
        assert len(list(consumer.read_to_end())) == 3


BUFFERED_LOG = """
import logging.handlers, sys
import ottla.client.sync as ottla
producer = ottla.connect(sys.argv[1]).producer()
producer.start()
handler = logging.Handler()
handler.emit = lambda record: producer.send_nowait("buffered-log", record.getMessage().encode())
logging.getLogger().addHandler(logging.handlers.MemoryHandler(100, target=handler))
for line in ("x" * 2_000_000, "a", "b"):
    logging.warning(line)
"""


def test_a_failure_while_logging_shuts_down_is_printed_and_loses_no_other_record(servers: LocalCluster) -> None:
    assert "1 record for buffered-log failed: RecordTooLarge" in stderr_of(BUFFERED_LOG, servers)
    with sync.connect(servers) as client, client.consumer("buffered-log") as consumer:
        assert sorted(record.value for record in consumer.read_to_end()) == [b"a", b"b"]


def test_in_an_outage_an_exit_handler_waits_once_and_its_records_are_named() -> None:
    program = IN_HANDLER.format(REGISTER, "import ottla.client.producer as module\nmodule.CANCELLED_FLUSH_S = 0.1")
    printed = stderr_of(program, [NOBODY])
    assert (printed.count("not acknowledged when the program ended"), printed.count("exit handlers")) == (1, 1)


def test_flushed_records_cause_no_warning(servers: LocalCluster) -> None:
    assert stderr_of(BLOCKING + "producer.flush()", servers) == ""
    assert stderr_of(BLOCKING + "producer.close()", servers) == ""
    assert (
        stderr_of(ASYNCIO.replace("asyncio.run", "    await producer.close()\nasyncio.run"), servers).count(LOST) == 0
    )
