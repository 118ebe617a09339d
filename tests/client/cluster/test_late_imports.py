"""A program that only produces imports little, and the rest of the SDK works wherever it is first used."""

import importlib.util
import subprocess
import sys
from collections.abc import Iterator
from unittest import mock

import pytest

from ottla.client import connect, sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.nobody import NOBODY

pytestmark = pytest.mark.slow

LATE = {
    f"ottla.client.{name}"
    for name in ("admin", "administration", "queue", "group.classic_membership", "group.consumer_membership")
}
NEVER = {"aiohttp.web", "argparse", "importlib.metadata", "ottla.broker", "ottla.raft", "ottla.cli", "pydantic"}
PRELUDE = "import sys\nimport ottla.client.sync as ottla\nclient = ottla.connect(sys.argv[1])\n"
USE_ALL = """
import os
def use_all():
    client.admin.list_topics()
    client.queue("t", group="workers")
    client.consumer("t", group="readers").close()
    os.write(1, b"used ")  # a fork during another thread's print would leave sys.stdout locked in the child
"""


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


def output_of(program: str, servers: LocalCluster) -> list[str]:
    command = [sys.executable, "-c", program, ",".join(servers)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.split()


BLOCKING_PRODUCER = """
with client, client.producer(value=dict) as producer:
    producer.send("t", {})
"""
ASYNCIO_PRODUCER = """
import asyncio, sys, ottla.client as ottla
async def main():
    async with ottla.connect(sys.argv[1]) as client, client.producer(value=dict) as producer:
        await producer.send("t", {})
asyncio.run(main())
"""


@pytest.mark.parametrize("program", [PRELUDE + BLOCKING_PRODUCER, ASYNCIO_PRODUCER], ids=["blocking", "asyncio"])
def test_a_producer_imports_only_what_it_needs(servers: LocalCluster, program: str) -> None:
    assert all(map(importlib.util.find_spec, LATE | NEVER))
    of_aiohttp = output_of("import aiohttp, sys; print(*sys.modules)", servers)
    found = set(output_of(program + "print(*sys.modules)", servers))
    assert "ottla.client.producer" in found
    assert not found.difference(of_aiohttp) & (LATE | NEVER)


AT_EXIT = """
import atexit
client.producer().send("t", b"")
before = set(sys.modules)
atexit.register(lambda: (use_all(), print(*set(sys.modules) - before)))
"""


def test_an_exit_handler_may_be_the_first_to_use_the_rest(servers: LocalCluster) -> None:
    used, *modules = output_of(PRELUDE + USE_ALL + AT_EXIT, servers)
    assert used == "used"
    assert set(modules) >= LATE
    # Others may not be importable then, as concurrent.futures.thread is not.
    assert [name for name in modules if not name.startswith("ottla.")] == []


FORK_DURING_IMPORT = """
import threading
importing, forking = threading.Event(), threading.Event()

class Pause:
    def find_spec(self, name, path=None, target=None):
        if name == sys.argv[2] and not forking.is_set():
            spec = importlib.machinery.PathFinder.find_spec(name, path)
            execute = spec.loader.exec_module
            spec.loader.exec_module = lambda module: (importing.set(), forking.wait(), execute(module))
            return spec

import faulthandler, importlib.machinery, signal, warnings
warnings.simplefilter("ignore", DeprecationWarning)  # of a fork with threads
sys.meta_path.insert(0, Pause())
os.register_at_fork(before=forking.set)
sys.setswitchinterval(100)  # the importing thread continues only if the fork waits
client.producer().send("t", b"")  # starts the thread of the event loop
thread = threading.Thread(target=use_all)
thread.start()
assert importing.wait(30)
if not (child := os.fork()):
    faulthandler.register(signal.SIGALRM, chain=True)
    signal.alarm(30)
    use_all()
    os._exit(0)
thread.join()
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.parametrize("module", ["admin", "queue.queue", "group.joining"])
def test_a_fork_waits_for_the_import_of_another_thread(servers: LocalCluster, module: str) -> None:
    program = PRELUDE + USE_ALL + FORK_DURING_IMPORT.replace("sys.argv[2]", repr(f"ottla.client.{module}"))
    assert "".join(output_of(program, servers)) == "usedused"


THREADS = """
import threading
from concurrent.futures import ThreadPoolExecutor
together = threading.Barrier(4)
def admin(_):
    together.wait()
    return client.admin
with ThreadPoolExecutor(4) as pool:
    print(len(set(pool.map(admin, range(4)))))
"""


def test_threads_that_ask_at_once_get_the_same_admin_client(servers: LocalCluster) -> None:
    assert output_of(PRELUDE + THREADS, servers) == ["1"]


@pytest.mark.parametrize("create", [connect, sync.connect], ids=["asyncio", "blocking"])
def test_the_admin_client_can_be_replaced_as_any_attribute(create) -> None:
    client = create(NOBODY)
    with mock.patch.object(client, "admin", "fake"):
        assert client.admin == "fake"
    assert type(client.admin).__name__ == "Admin"
