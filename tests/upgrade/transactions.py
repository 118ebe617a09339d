"""A load in which transactions write jobs, and a worker of a share group finishes them."""

import asyncio
import itertools
from contextlib import suppress
from typing import Self

from ottla.client import connect

TOPIC = "jobs"
JOBS_AT_ONCE = 3
FINISH_TIMEOUT_S = 90.0


class _Abort(Exception):
    pass


class Transactions:
    """Leaving the context checks that exactly the committed jobs are stored, and that the worker got all of them."""

    def __init__(self, servers: list[str]) -> None:
        self._servers = servers
        self._committed: list[bytes] = []
        self._taken: set[bytes] = set()
        self._stopping = False
        self._progress = asyncio.Event()

    async def __aenter__(self) -> Self:
        async with connect(self._servers) as client:
            await client.admin.create_topic(TOPIC, partitions=3, replication=3)
        self._writer, self._worker = asyncio.create_task(self._write()), asyncio.create_task(self._work())
        self._worker.add_done_callback(lambda _: self._progress.set())
        return self

    async def _write(self) -> None:
        async with connect(self._servers) as client:
            for number in itertools.takewhile(lambda _: not self._stopping, itertools.count()):
                values = [b"%d-%d" % (number, job) for job in range(JOBS_AT_ONCE)]
                with suppress(_Abort):
                    async with client.transaction("upgrade") as transaction:
                        for value in values:
                            await transaction.send(TOPIC, value, key=value)
                        if number % 4 == 3:
                            raise _Abort
                    self._committed += values
                await asyncio.sleep(0.1)  # the rate of the load

    async def _work(self) -> None:
        async with connect(self._servers) as client, client.queue(TOPIC, group="workers") as queue:
            async for job in queue:
                self._taken.add(job.value)
                self._progress.set()
                await job.ack()

    async def __aexit__(self, *exception: object) -> None:
        self._stopping = True
        try:
            if exception[0] is None:
                async with asyncio.timeout(FINISH_TIMEOUT_S):
                    await self._check()
        finally:
            for task in (self._writer, self._worker):
                task.cancel()
            await asyncio.gather(self._writer, self._worker, return_exceptions=True)

    async def _check(self) -> None:
        await self._writer
        assert self._committed
        while not self._taken.issuperset(self._committed):
            assert not self._worker.done(), f"the worker ended: {self._worker.exception()!r}"
            self._progress.clear()
            await self._progress.wait()
        assert self._taken == set(self._committed)
        async with connect(self._servers) as client, client.consumer(TOPIC, start="earliest") as consumer:
            assert sorted([record.value async for record in consumer.read_to_end()]) == sorted(self._committed)
