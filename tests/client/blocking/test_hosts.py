"""The blocking SDK works under gevent and in a notebook, and ``run`` of both SDKs ends cleanly on a signal."""

import asyncio
import signal
import subprocess
import sys

import pytest
from jupyter_client.manager import start_new_kernel

from ottla.client import sync
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow

SECONDS_MAX = 120


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1) as running:
        yield running


def command(program, servers, *arguments):
    by_name = ",".join(servers).replace("127.0.0.1", "localhost")
    return [sys.executable, "-W", "ignore", "-c", program, by_name, *arguments]


# --- gevent -----------------------------------------------------------------------------------------------------------

PATCH = "from gevent import monkey; monkey.patch_all()\n"
MODULE = """
import asyncio, os, sys
import ottla.client.sync as ottla
topic = sys.argv[2]
client = ottla.connect(sys.argv[1])
producer = client.producer(linger_ms=0)
producer.send(topic, b"first")
"""
FORK = "if pid := os.fork():\n    sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))\n"
REQUESTS = """
import gevent
def request(number):
    producer.send(topic, b"sent")
    producer.send_nowait(topic, b"future").result()
    assert asyncio._get_running_loop() is None, "Django would refuse its queries"
gevent.joinall([gevent.spawn(request, number) for number in range(50)], raise_error=True)

with ottla.connect(sys.argv[1]) as second, second.consumer(topic, start=101) as waiting:
    reader = gevent.spawn(next, waiting)
    gevent.idle()  # the reader waits, and must let this greenlet run
    producer.send(topic, b"last")
    assert reader.get().value == b"last"

assigned = []
consumer = client.consumer(topic, group=topic, on_assigned=lambda _: assigned.append(consumer.committed()))
with consumer:  # the callback may run before an "as" has bound the name
    consumer.run(lambda record: record.offset == 101 and consumer.stop())
assert assigned
with client.queue(topic, group=topic + "-jobs") as queue:
    queue.run(lambda job: producer.send(topic + "-done", job.value), limit=102)
print(queue.outcomes.done)
producer.send_nowait(topic, b"at exit")
"""


@pytest.mark.parametrize("topic", ["patched", "preloaded"])
def test_greenlets_share_a_client(servers, topic):
    """gunicorn --preload imports the application, forks, and patches only then."""
    program = (PATCH + MODULE if topic == "patched" else MODULE + FORK + PATCH) + REQUESTS
    done = subprocess.run(command(program, servers, topic), capture_output=True, text=True, timeout=SECONDS_MAX)
    assert (done.returncode, done.stdout, done.stderr) == (0, "102\n", "")
    with sync.connect(servers) as client, client.consumer(topic) as consumer:
        assert len(list(consumer.read_to_end())) == 103


# --- event loops of others --------------------------------------------------------------------------------------------


def test_the_cells_of_a_notebook_share_a_client(servers, tmp_path, monkeypatch):
    for variable in ("IPYTHONDIR", "JUPYTER_RUNTIME_DIR"):
        monkeypatch.setenv(variable, str(tmp_path))
    cells = [
        f"import asyncio, ottla.client.sync as ottla\nclient = ottla.connect({list(servers)})",
        "def send(value):\n    with client.producer() as producer:\n        producer.send('cells', value)\nsend(b'a')",
        "await asyncio.sleep(0)\nsend(b'b')\nconsumer = client.consumer('cells', group='cells')",
        "for record in consumer:\n    mistake(record)",
        "print(consumer.poll(60).value)\nconsumer.commit()",
        "for batch in consumer.batches():\n    mistake(batch)",
        "consumer.close()\nprint(client.consumer('cells', group='cells').poll(60).value)\nclient.close()",
    ]
    manager, kernel = start_new_kernel(startup_timeout=SECONDS_MAX)
    messages = []
    try:
        for cell in cells:
            reply = kernel.execute_interactive(
                cell, timeout=SECONDS_MAX, output_hook=messages.append, stop_on_error=False
            )
            assert reply["content"].get("ename") == ("NameError" if "mistake" in cell else None), reply["content"]
    finally:
        kernel.stop_channels()
        manager.shutdown_kernel(now=True)
    printed = "".join(each["content"]["text"] for each in messages if each["content"].get("name") == "stdout")
    assert printed.split() == ["b'a'", "b'b'"], "the records of a cell that failed come again"


async def test_a_plain_function_in_an_event_loop_works_and_is_named_once(servers, caplog):
    def helper():
        with sync.connect(servers) as client:
            return client.admin.list_topics()

    assert helper() == await asyncio.to_thread(helper)
    [warning] = [each.message for each in caplog.records if each.name == "ottla.client"]  # the node logs here, too
    assert "helper" in warning


def test_a_send_ends_while_a_test_has_frozen_the_time(servers):
    program = "import time\ntime.monotonic = lambda: 0.0\n" + MODULE.replace("linger_ms=0", "linger_ms=5")
    assert subprocess.run(command(program, servers, "frozen"), timeout=SECONDS_MAX).returncode == 0


# --- signals ----------------------------------------------------------------------------------------------------------

BLOCKING = """
import os, select, sys
import ottla.client.sync as ottla
def handle(record):
    if record.offset == 3:
        print("handling", flush=True)
        while not select.select([0], [], [], 0.05)[0]:  # Python misses a signal that comes just before it blocks
            pass
with ottla.connect(sys.argv[1]) as client, client.consumer("signals", group=sys.argv[2]) as consumer:
    stop = consumer._inner._request_stop
    consumer._inner._request_stop = lambda grace_s: (stop(grace_s), os.write(1, b"stopping\\n"))
    try:
        consumer.run(handle)
    except KeyboardInterrupt:
        pass
"""
ASYNCIO = """
import asyncio, os, sys
import ottla.client as ottla
async def handle(record):
    if record.offset == 3:
        is_readable = asyncio.Event()
        asyncio.get_running_loop().add_reader(0, is_readable.set)
        print("handling", flush=True)
        await is_readable.wait()
async def main():
    async with ottla.connect(sys.argv[1]) as client, client.consumer("signals", group=sys.argv[2]) as consumer:
        stop = consumer._request_stop
        consumer._request_stop = lambda grace_s: (stop(grace_s), os.write(1, b"stopping\\n"))
        try:
            await consumer.run(handle)
        except asyncio.CancelledError:
            pass
asyncio.run(main())
"""


@pytest.fixture(scope="module")
def records(servers):
    with sync.connect(servers) as client, client.producer() as producer:
        producer.send_columns("signals", [b"v"] * 10)


TWO_THREADS = """
import os, signal, sys, threading, time
import ottla.client.sync as ottla
from ottla.client.runtime import stopping
stopping.EXIT_S = 0.2
begun = threading.Barrier(2, lambda: os.kill(os.getpid(), signal.SIGTERM))
def work(group, seconds):
    def handle(record):
        if record.offset == 3:
            begun.wait()
            while not consumer._inner.is_stopped:
                time.sleep(0.01)
            time.sleep(seconds)
    with ottla.connect(sys.argv[1]) as client, client.consumer("signals", group=group) as consumer:
        consumer.run(handle)
threading.Thread(target=work, args=("in-a-thread", 1)).start()
work("beside-a-thread", 0)
"""


@pytest.mark.usefixtures("records")
def test_sigterm_also_stops_the_run_of_another_thread(servers):
    subprocess.run(command(TWO_THREADS, servers), timeout=SECONDS_MAX, check=False)
    with sync.connect(servers) as client:
        for group in ("in-a-thread", "beside-a-thread"):
            assert [each.committed for each in client.admin.describe_group(group).partitions] == [4]


@pytest.mark.usefixtures("records")
@pytest.mark.parametrize("sdk", ["blocking", "asyncio"])
@pytest.mark.parametrize(("how", "code", "offset"), [("SIGTERM", 0, 4), ("twice", 143, 3), ("Ctrl-C", 0, 3)])
def test_run_commits_only_finished_records_after_a_signal(servers, sdk, how, code, offset):
    group, code = f"{sdk}-{how}", code if sdk == "blocking" else 0  # only SystemExit interrupts the caller's thread
    default_ctrl_c = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n"
    program = command(default_ctrl_c + (BLOCKING if sdk == "blocking" else ASYNCIO), servers, group)
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
        try:
            assert worker.stdout.readline() == "handling\n"
            worker.send_signal(signal.SIGINT if how == "Ctrl-C" else signal.SIGTERM)
            if how != "Ctrl-C":
                assert worker.stdout.readline() == "stopping\n"
                worker.send_signal(signal.SIGTERM) if how == "twice" else worker.stdin.close()
            assert worker.wait(SECONDS_MAX) == code
        finally:
            worker.kill()
    with sync.connect(servers) as client:
        found = client.admin.describe_group(group)
    assert ([each.committed for each in found.partitions], list(found.members)) == ([offset], [])


@pytest.mark.usefixtures("records")
def test_run_leaves_sigterm_to_a_web_server(servers):
    def of_server(number, frame):
        pass

    def handle(record):
        seen.append(signal.getsignal(signal.SIGTERM))
        consumer.stop()

    seen, before = [], signal.signal(signal.SIGTERM, of_server)
    try:
        with sync.connect(servers) as client, client.consumer("signals", group="server") as consumer:
            consumer.run(handle)
    finally:
        signal.signal(signal.SIGTERM, before)
    assert seen == [of_server]
