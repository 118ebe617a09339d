"""A client of the blocking SDK in a forked process reports the mistake at once, or works if it was not used before."""

import subprocess
import sys
from collections.abc import Iterator

import pytest

from ottla.client.testing import LocalCluster, cluster

MADE = """
import sys
import ottla.client.sync as ottla
from ottla.client.errors import OttlaError
client = ottla.connect(sys.argv[1])
"""
USED = """
producer = client.producer()
for value in (b"a", b"b"):
    producer.send("forked", value)
reader, member = client.consumer("forked"), client.consumer("forked", group=sys.argv[2])
next(reader), next(member)
def work():
    for use in (lambda: producer.send("forked", b"c"), lambda: producer.send_nowait("forked", b"c"),
                lambda: next(reader), lambda: next(member), client.admin.list_topics, client.producer):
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


@pytest.mark.long
@pytest.mark.parametrize("fork", [MULTIPROCESSING, PRELOADED])
@pytest.mark.parametrize(("use", "printed"), [(USED, ["OTTLA-OTHER-LOOP"] * 6), (UNUSED, ["forked"])])
def test_a_client_after_a_fork(servers: LocalCluster, fork: str, use: str, printed: list[str]) -> None:
    command = [sys.executable, "-W", "ignore", "-c", MADE + use + fork, ",".join(servers), str(len(fork))]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout.split() == printed, done.stderr
    assert done.returncode == 0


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
