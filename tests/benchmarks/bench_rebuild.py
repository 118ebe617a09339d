"""A rebuild beside a worker with the same backlog: ``python -m tests.benchmarks.bench_rebuild``.

The input is that of bench_streams. Both run in this process, in turns. The worker's time begins once it has its tasks,
and ends when the group has no lag. That of the rebuild includes its checks and the installation of the stores.
"""

import argparse
import asyncio
import logging
import tempfile
import time
from pathlib import Path
from statistics import median

from ottla.client import connect
from ottla.streams import App, Sum, tumbling
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.tools.rebuild import rebuild
from tests.helpers.polling import until
from tests.processes.harness import Cluster
from tests.streams.runtime.stopping import stopped

from .bench_streams import KEYS, PARTITIONS, first_time_ms, send_orders
from .stream_programs.job import WINDOW_S, Job, billed, paid

STORES = {"count": "sums", "lookup": "sums", "key_by": "sums", "join": "sums-left"}


def application(what, name):
    app = App(name)
    orders = app.stream(what, key=str, value=dict)
    if what == "join":
        orders.join(app.stream("join-other", key=str, value=dict), paid, within=WINDOW_S, grace=0, name="sums").to(
            "out"
        )
    elif what == "lookup":
        bills = orders.join(app.table("lookup-other", key=str, value=dict), billed)
        bills.window(tumbling(WINDOW_S, grace=0)).agg("sums", total=Sum()).final().to("out")
    elif what == "key_by":
        orders.key_by(lambda order: order["id"] % 97, key=int).agg("sums", total=Sum("price")).to("out")
    else:
        orders.window(tumbling(WINDOW_S, grace=0)).count("sums").final().to("out")
    return app


async def timed(work):
    """Return the wall-clock time and the CPU time of ``work``."""
    began_s, cpu_s = time.monotonic(), time.process_time()
    await work
    return time.monotonic() - began_s, time.process_time() - cpu_s


async def compare(client, servers, app, store, directory):
    async def without_lag():
        while (await client.admin.describe_group(app.name)).lag:
            await asyncio.sleep(0.2)

    async def has_left():
        return not (await client.admin.describe_group(app.name)).members

    worker = ApplicationWorker(app, servers, None, str(directory))
    running = asyncio.create_task(worker.run())
    await until(lambda: worker.engine and worker.engine.tasks)
    backlog = await timed(without_lag())
    await stopped(running)
    await until(has_left)
    return *backlog, *await timed(rebuild(client, app, [store], directory))


async def run(options, directory):
    first_ms = first_time_ms(2 * options.records)
    async with Cluster(directory, 1) as cluster, connect(cluster.servers) as client, client.producer() as producer:
        for what in options.jobs:
            job = Job(what, "", what, "", "", "", "")
            for topic in (job.source, job.other):
                await client.admin.create_topic(topic, PARTITIONS)
            if what == "lookup":
                users = [b"user-%d" % number for number in range(KEYS)]
                await producer.send_columns(
                    job.other, [b'{"share": 0.75}'] * KEYS, users, None, None, [first_ms] * KEYS
                )
            await send_orders(producer, job, range(options.records), first_ms)
            apps = [application(what, f"{what}{number}") for number in range(options.rounds)]
            rounds = [await compare(client, cluster.servers[0], app, STORES[what], directory) for app in apps]
            worker_s, worker_cpu_s, rebuild_s, rebuild_cpu_s = map(median, zip(*rounds, strict=True))
            print(
                f"{what:7} worker {worker_s:5.1f} s, rebuild {rebuild_s:5.1f} s: {worker_s / rebuild_s:.2f} times as "
                f"fast, and {worker_cpu_s / rebuild_cpu_s:.2f} times by CPU time",
                flush=True,
            )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--records", type=int, default=500_000)
    parser.add_argument("--jobs", nargs="+", choices=STORES, default=STORES)
    logging.getLogger("ottla").setLevel(logging.ERROR)
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run(parser.parse_args(), Path(directory)))


if __name__ == "__main__":
    main()
