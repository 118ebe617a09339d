"""The programs of test_shop.py: a Streams application, and as the main program a queue worker and a probe."""

import asyncio
import itertools
import logging
import time
from contextlib import suppress

import ottla.client as ottla
from ottla.streams import App

app = App("counter")
app.stream("orders", key=str, value=dict).count("totals").map(str).to("counts")


async def book(client):
    """Append each order to its customer's ledger. A job may be repeated, so the ledger decides."""

    async def handle(job):
        while job.value not in [each.value for each in await load(job.key)]:
            with suppress(ottla.Conflict):
                await producer.send("ledger", job.value, key=job.key, after=ends[job.key])

    async def load(key):
        history = await client.history("ledger", key, value=dict)
        ends[key] = history[-1].offset if history else ottla.NEW
        return history

    ends = {}
    async with (
        client.producer(key=str, value=dict) as producer,
        client.queue("orders", group="bookers", key=str, value=dict) as queue,
    ):
        await queue.run(handle, concurrency=4)


async def probe(client):
    """Write ten records a second, and print the time of each acknowledgement."""
    async with client.producer() as producer:
        for number in itertools.count():
            await producer.send("probe", b"%d" % number)
            print("acknowledged", time.time(), flush=True)
            await asyncio.sleep(0.1)


async def main():
    async with ottla.connect() as client:
        await asyncio.gather(book(client), probe(client))


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(message)s")
    asyncio.run(main())
