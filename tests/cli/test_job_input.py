"""A program of ``ottla queue work`` need not read its job."""

import asyncio

import uvloop

from ottla.cli.records.queue_jobs import _feed


def test_the_input_of_a_program_that_has_ended_is_dropped() -> None:
    async def feed_late() -> int | None:
        process = await asyncio.create_subprocess_exec("true", stdin=asyncio.subprocess.PIPE)
        await process.wait()
        await process.stdin.wait_closed()
        await _feed(process.stdin, b"job")
        return process.returncode

    assert uvloop.run(feed_late()) == 0
