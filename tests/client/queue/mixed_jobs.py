"""A handler for every kind of job, which notes each call in a file, and a worker of the SDK around it."""

import asyncio
import logging
import multiprocessing
import os
import resource
import signal
import sys
import time

import ottla.client as ottla
from ottla.client import sync

GOOD = ("quick", "slow")
FAILING = ("raising", "cancelled", "exiting", "memory", "generating")
FATAL = ("killed", "aborting")


def note(event, job):
    with open(os.environ["JOB_LOG"], "a") as log:
        log.write(f"{event} {job.value.decode()} {job.attempt} {os.getpid()}\n")


def plain(job):
    note("begun", job)
    match job.value.decode().split("-")[0]:
        case "slow":
            time.sleep(0.4)
        case "blocking":
            time.sleep(2.5)
        case "forking":
            if (pid := os.fork()) == 0:
                sys.exit(7)
            assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7
            child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(600,))
            child.start()
            while child.is_alive():
                child.terminate()
                child.join(0.1)
        case "generating":
            return (each for each in ())
        case "raising":
            raise ValueError("on purpose")
        case "cancelled":
            raise asyncio.CancelledError
        case "exiting":
            sys.exit(2)
        case "memory":
            bytes(1 << 60)
        case "killed":  # as the kernel does when memory runs out
            os.kill(os.getpid(), signal.SIGKILL)
        case "aborting":
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            os.abort()
        case "endless":
            while True:
                time.sleep(1)
    note("done", job)
    return None


async def asynchronous(job):
    if job.value.startswith(b"slow"):
        note("begun", job)
        await asyncio.sleep(0.4)
        note("done", job)
        return None
    return plain(job)


async def work(servers, topic):
    async with ottla.connect(servers) as client, client.queue(topic, group=topic) as queue:
        await queue.run(asynchronous, concurrency=4, stop_on_sigterm=True)


if __name__ == "__main__":
    sdk, servers, topic = sys.argv[1:]
    logging.basicConfig()
    logging.getLogger("ottla.client.stop").setLevel(logging.INFO)
    if sdk == "asyncio":
        asyncio.run(work(servers, topic))
    else:
        with sync.connect(servers) as client, client.queue(topic, group=topic) as queue:
            queue.run(plain, concurrency=4, stop_on_sigterm=True)
