"""Programs that run a queue without handling SIGTERM. Their job sends that signal, and prints when it is done."""

import asyncio
import os
import signal
import sys
import threading
from functools import partial

import ottla.client as ottla
from ottla.client import sync
from ottla.client.runtime import stopping

SHAPE, SERVERS, TOPIC = sys.argv[1:]


def say(text):
    os.write(1, f"{text}\n".encode())


async def handle(queue, job):
    os.kill(os.getpid(), signal.SIGTERM)
    if SHAPE == "blocked":
        threading.Event().wait()
    while not queue._stopped:
        await asyncio.sleep(0)
    say("done")


async def main():
    async with ottla.connect(SERVERS) as client, client.queue(TOPIC, group=TOPIC) as queue:
        if SHAPE == "own_handler":
            signal.signal(signal.SIGTERM, lambda *_: (say("own"), queue.stop()))
        running = queue.run(partial(handle, queue), grace_s=0 if SHAPE == "blocked" else 25)
        await (asyncio.gather(running, asyncio.Event().wait()) if SHAPE == "other_task" else running)
        while SHAPE == "loop":
            await queue.run(say)
    say("returned")


def blocking():
    def plain(job):
        os.kill(os.getpid(), signal.SIGTERM)
        while not queue._inner._stopped:
            os.sched_yield()
        say("done")

    with sync.connect(SERVERS) as client, client.queue(TOPIC, group=TOPIC) as queue:
        queue.run(plain)
        while SHAPE == "blocking_loop":
            queue.run(plain)
    say("returned")


if SHAPE in ("other_task", "blocked"):
    stopping.EXIT_S = stopping.CANCEL_S = 0.2
else:
    stopping.EXIT_S = 3600
blocking() if SHAPE.startswith("blocking") else asyncio.run(main())
