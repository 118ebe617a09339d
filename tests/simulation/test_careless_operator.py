"""An operator deletes, trims, lowers the retention and seeks, and undoes it, amid crashes, moves and full disks.

Each undo must give exactly the earlier committed records or offsets. It may lack some only after a disk was full or
lost its power, and must then name them. Nothing that was deleted may return without an undo.
"""

import asyncio
import itertools
import re
from contextlib import suppress
from random import Random

import pytest

from ottla.client.errors import OttlaError, TopicNotFound
from tests.chaos.lasting.judge import degraded_hosts, newest_image

from .signals import as_client, check

PARTITIONS, ROUNDS = 2, 6
SETTINGS = {
    "log_retention_check_interval_ms": 1_000,
    "auto_create_topics_enable": False,
    "remote_delete_grace_ms": None,
}


async def retried(call):
    for _ in range(8):
        with suppress(OttlaError):
            return await call()
        await asyncio.sleep(3)
    return await call()


def without_named(records, lines):
    for line in lines:
        if found := re.match(r"t-(\d+) .*offsets? (\d+)(?: to (\d+))?", line):
            offsets = range(int(found[2]), int(found[3] or 10**9) + 1)
            records = {key: it for key, it in records.items() if key[0] != int(found[1]) or key[1] not in offsets}
        else:
            return {}
    return records


class Operator:
    def __init__(self, cluster, client, rng):
        self.cluster, self.client, self.admin, self.rng = cluster, client, client.admin, rng
        self.values = (b"%0100d" % number for number in itertools.count())
        self.records, self.removed, self.unacknowledged = {}, {}, set()
        self.may_lack = False

    async def read(self, topic="t"):
        async def read():
            await self.client.cluster.refresh()
            async with self.client.consumer(topic) as consumer:
                return {(it.partition, it.offset): it.value async for it in consumer.read_to_end()}

        return await retried(read)

    async def send(self, producer):
        values = list(itertools.islice(self.values, self.rng.randint(1, 8)))
        sent = await asyncio.gather(
            *(producer.send("t", it, partition=self.rng.randrange(PARTITIONS)) for it in values)
        )
        return {(it.partition, it.offset): value for it, value in zip(sent, values, strict=True)}

    async def write(self):
        async with self.client.producer() as producer:
            for _ in range(5):
                with suppress(InterruptedError):
                    async with self.client.transaction("w") as transaction:
                        pending = await self.send(transaction)
                        self.records |= await self.send(producer)
                        pending |= await self.send(transaction)
                        if self.rng.random() < 0.4:
                            raise InterruptedError
                    self.records |= pending
        await asyncio.sleep(2)

    async def keep_writing(self):
        with suppress(OttlaError):
            async with self.client.producer() as producer:
                for value in itertools.islice(self.values, 100):
                    self.unacknowledged.add(value)
                    self.records[0, (await producer.send("t", value, partition=0)).offset] = value

    # --- faults -------------------------------------------------------------------------------------------------------

    async def fault(self):
        cluster, rng = self.cluster, self.rng
        await asyncio.sleep(rng.choice([0, 0.01, 0.1, 2]) * rng.random())
        host, kind = (
            rng.choice(cluster.hosts),
            rng.choice(["none", "kill", "kill", "all", "power", "cut", "move", "full"]),
        )
        hosts, storage = cluster.hosts if kind == "all" else [host], cluster.members[host].storage
        self.may_lack |= kind in ("power", "full")
        if kind == "move":
            with suppress(OttlaError):
                await self.admin.move_partitions({("t", rng.randrange(PARTITIONS)): rng.sample(range(1, 5), 3)})
        elif kind == "full":
            storage.capacity = cluster.members[host].node.components.logs.managers[0].reserve_bytes
        elif kind == "cut":
            cluster.isolate(host)
        for each in hosts if kind in ("kill", "all", "power") else ():
            (cluster.power_loss if kind == "power" else cluster.kill)(each)
        await asyncio.sleep(rng.choice([0.1, 2, 12]))
        storage.capacity = None
        cluster.heal()
        cluster.start_all()
        await cluster.until_ready()

    async def amid_fault(self, call):
        return (await asyncio.gather(retried(call), self.fault()))[0]

    # --- mistakes -----------------------------------------------------------------------------------------------------

    async def undelete(self, topic_id, name, expected):
        is_refused = False

        async def undelete():
            nonlocal is_refused
            try:
                return await self.admin.undelete_topic(topic_id, name, trimmed=name != "t", skip_missing=is_refused)
            except OttlaError as error:
                is_refused |= self.may_lack and "You can undelete the rest" in str(error)
                raise

        await self.fault()
        done, found = await self.amid_fault(undelete), await self.read(name)
        assert without_named(expected, done.missing).items() <= found.items(), done
        assert {value for _, value in found.items() - expected.items()} <= (
            self.unacknowledged if name == "t" else set()
        )
        return found

    async def delete(self, topic_id):
        async def delete():
            with suppress(TopicNotFound):
                await self.admin.delete_topic("t")

        offsets = await self.commit()
        await asyncio.gather(self.amid_fault(delete), self.keep_writing())
        assert "t" not in [each.name for each in await retried(lambda: self.admin.list_topics(current=True))]
        self.records, self.removed = await self.undelete(topic_id, "t", self.records), {}
        assert await self.committed() == offsets or self.may_lack
        self.may_lack = False

    async def commit(self):
        offsets = {
            ("t", partition): offset for partition, offset in self.rng.sample(sorted(self.records), len(self.records))
        }
        await retried(lambda: self.admin.set_offsets("g", offsets))
        return await self.committed()

    async def committed(self):
        group = await retried(lambda: self.admin.describe_group("g"))
        return {(it.topic, it.partition): it.committed for it in group.partitions if it.committed is not None}

    async def seek(self, topic_id):
        await self.commit()
        async with self.client.consumer("t", group="g", start="earliest") as consumer:
            await consumer.poll(30)
            await consumer.commit()
        offsets, attempts = await self.committed(), []

        async def remove():
            if any(it.group_id == "g" for it in (await self.admin.list_groups()).groups) or not attempts:
                attempts.append(None)
                await self.admin.delete_group("g")

        await self.amid_fault(self.rng.choice([remove, lambda: self.admin.set_offsets("g", "latest")]))
        await self.fault()
        await self.amid_fault(lambda: self.admin.undo_offsets("g"))
        assert await self.committed() == offsets

    async def trim(self, topic_id):
        (partition, offset), for_good = self.rng.choice(sorted(self.records)), self.rng.random() < 0.3
        await self.amid_fault(lambda: self.admin.delete_records("t", {partition: offset}, for_good=for_good))
        self.removed |= {
            key: self.records.pop(key) for key in [*self.records] if (partition, 0) <= key < (partition, offset)
        }
        self.removed = {key: it for key, it in self.removed.items() if not for_good or key[0] != partition}
        await self.check_removed(topic_id)

    async def lower_retention(self, topic_id):
        await self.amid_fault(lambda: self.admin.alter_topic_config("t", {"retention.ms": 1}))
        for _ in range(30):
            if await self.read():
                await asyncio.sleep(2)
        await asyncio.sleep(3)
        await retried(lambda: self.admin.alter_topic_config("t", {"retention.ms": -1}))
        self.records, self.removed = {}, self.removed | self.records
        await self.check_removed(topic_id)

    async def check_removed(self, topic_id):
        if self.removed:
            await self.undelete(topic_id, "old", self.removed)
            await retried(lambda: self.admin.delete_topic("old"))

    async def until_in_sync(self):
        """A demoted node stays out of its ISRs for minutes, as docs/internals/degraded-nodes.md says."""
        cluster = self.cluster
        await cluster.until(lambda: cluster.in_sync() or degraded_hosts(newest_image(cluster)), "in sync", 120)
        await cluster.until(cluster.in_sync, "in sync after a demotion", 480)

    async def run(self):
        await self.admin.create_topic("t", PARTITIONS, 3, {"segment.bytes": 1_500, "retention.ms": -1})
        for _ in range(ROUNDS):
            await self.write()
            mistake = self.rng.choice([self.delete, self.delete, self.trim, self.trim, self.lower_retention, self.seek])
            await mistake((await self.admin.describe_topic("t", current=True)).topic_id)
            await self.until_in_sync()
            assert await self.read() == self.records


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_each_undo_is_exact_or_says_what_is_missing(seed):
    async def story(cluster):
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, lambda client: Operator(cluster, client, Random(seed)).run())

    check(story, seed, observers=1, settings=SETTINGS, remote=seed % 3 == 0)
