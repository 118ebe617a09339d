"""A blocking client and its producers connect anew in a forked process. Its consumers refuse to work there."""

import subprocess
import sys
from collections.abc import Iterator

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

pytestmark = pytest.mark.slow

MADE = """
import sys
import ottla.client.sync as ottla
from ottla.client.errors import OttlaError
client = ottla.connect(sys.argv[1])
"""
USED = """
producer = client.producer(value=str)
for value in ("a", "b"):
    producer.send("forked", value)
reader, member = client.consumer("forked"), client.consumer("forked", group=sys.argv[2])
next(reader), next(member)
def work():
    print(producer.send("forked", "c").topic, client.admin.describe_topic("forked").name, flush=True)
    for use in (lambda: next(reader), lambda: next(member)):
        try:
            use()
        except OttlaError as error:
            print(error.code, flush=True)
    client.close()
"""
UNUSED = """
def work():
    with client, client.producer() as producer:
        print(producer.send("forked", b"child").topic, flush=True)
"""
MULTIPROCESSING = """
import multiprocessing
child = multiprocessing.get_context("fork").Process(target=work)
child.start()
child.join()
sys.exit(child.exitcode)
"""
PRELOADED = """
import os
child = os.fork()  # as gunicorn --preload does with its workers
if not child:
    work()
    sys.exit()
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


@pytest.mark.parametrize("fork", [MULTIPROCESSING, PRELOADED])
@pytest.mark.parametrize(("use", "printed"), [(USED, ["forked"] * 2 + ["OTTLA-OTHER-LOOP"] * 2), (UNUSED, ["forked"])])
def test_a_client_after_a_fork(servers: LocalCluster, fork: str, use: str, printed: list[str]) -> None:
    command = [sys.executable, "-W", "ignore", "-c", MADE + use + fork, ",".join(servers), str(len(fork))]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout.split() == printed, done.stderr
    assert (done.returncode, done.stderr) == (0, "")


BUFFERED = """
import multiprocessing, os, sys, threading
import ottla.client.sync as ottla
topic = sys.argv[2]
producer = ottla.connect(sys.argv[1]).producer(value=str, linger_ms=600_000)
assert threading.active_count() == 1, "a module that only creates a producer starts no thread"
producer.send_nowait(topic, "flushed")
producer.flush()
producer.send_nowait(topic, "buffered")
assert producer.metrics().records_sent == 2
def work(name, then=None):
    producer.send_nowait(topic, name)  # with no flush
    if then:
        fork(then)
def fork(*arguments):
    if topic == "multiprocessing":
        child = multiprocessing.get_context("fork").Process(target=work, args=arguments)
        child.start()
        child.join()
    elif os.fork():
        os.wait()
    else:
        work(*arguments)
        sys.exit()
fork("child", "grandchild")
producer.send_nowait(topic, "parent")
"""


@pytest.mark.parametrize("topic", ["multiprocessing", "fork"])
def test_each_process_sends_its_own_records_once(servers: LocalCluster, topic: str) -> None:
    command = [sys.executable, "-W", "ignore", "-c", BUFFERED, ",".join(servers), topic]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    with sync.connect(servers) as client, client.consumer(topic, value=str) as consumer:
        stored = [record.value for record in consumer.read_to_end()]
    assert stored == ["flushed", "grandchild", "child", "buffered", "parent"]


POOL = """
import multiprocessing, sys, threading
import ottla.client.sync as ottla
producer = ottla.connect(sys.argv[1]).producer(linger_ms=600_000)
def work(number):
    producer.send_nowait("pool", b"%d" % number)
    if number == 99:
        has_sent.set()
        threading.Event().wait()  # so that only SIGTERM ends this worker
has_sent = multiprocessing.get_context("fork").Event()
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.map(work, range(99))
    pool.apply_async(work, (99,))
    has_sent.wait()
"""


def test_the_end_of_a_pool_loses_no_record(servers: LocalCluster) -> None:
    command = [sys.executable, "-W", "ignore", "-c", POOL, ",".join(servers)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    with sync.connect(servers) as client, client.consumer("pool") as consumer:
        assert sorted(int(record.value) for record in consumer.read_to_end()) == list(range(100))


EXITING = """
import multiprocessing, os, signal, sys
import ottla.client.sync as ottla
from ottla.client.blocking.threads import LoopThread
producer, run = ottla.connect(sys.argv[1]).producer(linger_ms=600_000), LoopThread.run
def terminated(*arguments):
    LoopThread.run = run
    signal.raise_signal(signal.SIGTERM)
def work():
    producer.send_nowait("exiting", b"v")
    LoopThread.run = terminated  # at the flush at exit, as a pool's idle worker is
child = multiprocessing.get_context("fork").Process(target=work)
child.start()
child.join()
print(child.exitcode)
"""


def test_sigterm_during_the_flush_at_exit_loses_no_record(servers: LocalCluster) -> None:
    command = [sys.executable, "-W", "ignore", "-c", EXITING, ",".join(servers)]
    assert subprocess.run(command, capture_output=True, text=True, timeout=120, check=False).stdout == "-15\n"
    with sync.connect(servers) as client, client.consumer("exiting") as consumer:
        assert len(list(consumer.read_to_end())) == 1


STARTING = """
import os, signal, sys
import ottla.client.sync as ottla
client = ottla.connect(sys.argv[1])
client._background._creating.acquire()  # as another thread does at the client's first call
if child := os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
signal.alarm(50)
print(client.producer().send("starting", b"v").offset)
"""


def test_a_fork_while_another_thread_starts_the_client(servers: LocalCluster) -> None:
    command = [sys.executable, "-W", "ignore", "-c", STARTING, ",".join(servers)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "0\n", "")


MISSED = """
import multiprocessing, signal, sys, threading, time
import ottla.client.sync as ottla
producer = ottla.connect(sys.argv[1]).producer(linger_ms=600_000)
def work():
    producer.send_nowait("missed", b"v")
    never = threading.Lock()
    def terminate():  # in this thread, the signal does not wake the main one
        while not never.locked():
            time.sleep(0.01)
        signal.raise_signal(signal.SIGTERM)
    threading.Thread(target=terminate).start()
    never.acquire(), never.acquire()
child = multiprocessing.get_context("fork").Process(target=work)
child.start()
child.join(50)
child.kill()
print(child.exitcode)
"""


def test_sigterm_ends_a_process_whose_main_thread_has_missed_it(servers: LocalCluster) -> None:
    command = [sys.executable, "-W", "ignore", "-c", MISSED, ",".join(servers)]
    assert subprocess.run(command, capture_output=True, text=True, timeout=120, check=False).stdout == "-15\n"
    with sync.connect(servers) as client, client.consumer("missed") as consumer:
        assert len(list(consumer.read_to_end())) == 1


OF_ASYNCIO = """
import asyncio, multiprocessing, sys
import ottla.client as ottla
from ottla.client.errors import OttlaError
def work(producer):
    try:
        asyncio.run(producer.send("forked", b"child"))
    except OttlaError as error:
        print(error.code, flush=True)
async def main():
    async with ottla.connect(sys.argv[1]) as client, client.producer() as producer:
        await producer.send("forked", b"parent")
        child = multiprocessing.get_context("fork").Process(target=work, args=(producer,))
        child.start()
        await asyncio.to_thread(child.join)
        await producer.send("forked", b"parent")  # which is not disturbed
asyncio.run(main())
"""


def test_a_client_of_asyncio_after_a_fork(servers: LocalCluster) -> None:
    command = [sys.executable, "-W", "ignore", "-c", OF_ASYNCIO, ",".join(servers)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.stdout, done.returncode) == ("OTTLA-OTHER-LOOP\n", 0), done.stderr
