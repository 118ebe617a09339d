"""A worker finishes its jobs at SIGTERM, its program still ends, and its cleanup survives repeated cancellation."""

import asyncio
import signal
import sys
from pathlib import Path

import pytest

from ottla.client.testing import cluster

from .queues import client as client, put

PROGRAM = Path(__file__).with_name("terminated_worker.py")


@pytest.fixture(scope="module")
def servers():
    with cluster(nodes=1) as running:
        yield running


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "printed", "code"),
    [
        ("plain", "done returned", 0),
        ("blocking", "done returned", 0),
        ("own_handler", "own done returned", 0),
        ("loop", "done", 143),
        ("blocking_loop", "done", 143),
        ("other_task", "done", -signal.SIGTERM),
        ("blocked", "", 143),
    ],
)
async def test_sigterm_lets_the_job_finish_and_the_program_ends(client, servers, shape, printed, code):
    await put(client, shape, b"job", partitions=1)
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-P", PROGRAM, shape, ",".join(servers), shape, stdout=pipe, stderr=pipe
    )
    try:
        out, errors = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    assert (out.decode().split(), process.returncode, b"Traceback" in errors) == (printed.split(), code, False), errors
    assert (await client.admin.describe_group(shape)).lag == (0 if printed else 1)


async def test_a_handler_that_is_set_during_a_run_stays(client):
    await put(client, "later", b"job")
    before = signal.getsignal(signal.SIGTERM)

    async def handle(job):
        signal.signal(signal.SIGTERM, print)

    try:
        async with client.queue("later", group="later") as queue:
            await queue.run(handle, limit=1)
        assert signal.getsignal(signal.SIGTERM) is print
    finally:
        signal.signal(signal.SIGTERM, before)


async def test_the_cleanup_completes_although_each_await_is_cancelled(client):
    await put(client, "cancelled", b"job")
    has_begun, cleaned = asyncio.Event(), []

    async def handle(job):
        has_begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            await client.admin.list_topics(current=True)
            cleaned.append(queue.closed)

    async def work():
        async with queue:
            await queue.run(handle)

    queue = client.queue("cancelled", group="cancelled")
    working = asyncio.create_task(work())
    await has_begun.wait()
    while working.cancel():  # as a cancel scope of anyio does
        await asyncio.sleep(0)
    found = await client.admin.describe_queue("cancelled", "cancelled")
    assert (cleaned, found.waiting, found.held, found.workers) == ([False], 1, 0, ())
