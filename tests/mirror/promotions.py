"""A failover and a failback with `promote`, while both clusters and the mirror fail, with an impatient operator.

    python -m tests.mirror.promotions --seeds 0:200

Two workers each process one partition of `in` in transactions, which overlap in both partitions of `out`. Some abort.
The operator forces a promotion, interrupts it, and runs it twice at once. A forgotten producer keeps writing.
"""

import argparse
import asyncio
import contextlib
import io
from collections import Counter
from itertools import count
from random import Random

from ottla.cli.mirror import changes
from ottla.client import Client, OttlaError
from ottla.mirror.groups import _committed
from tests.simulation.age import pass_time
from tests.simulation.world import Violation, ignore_logs, seeded

from .sites import Process, Site, Sites, two_sites

TOPICS = ("in", "out")
PARTITIONS = range(2)
FAULTS = ("kill", "power_loss", "pause", "isolate", "mirror", "power_of_site", "all_power")


class Failover:
    """One history. ``acknowledged`` has the topic and value of each record whose producer was told of success."""

    def __init__(self, sites: Sites, seed: int) -> None:
        self._sites = sites
        self._rng: Random = seeded(seed, "failover")
        self._numbers = count()
        self.acknowledged: set[tuple[str, bytes]] = set()

    # --- clients -----------------------------------------------------------------------------------------------------

    async def _produce(self, client: Client) -> None:
        while True:
            with contextlib.suppress(OttlaError):
                async with client.producer(delivery_timeout_s=5) as producer:
                    while True:
                        value = b"%d" % next(self._numbers)
                        await producer.send("in", value, partition=self._rng.choice(PARTITIONS))
                        self.acknowledged.add(("in", value))
                        await asyncio.sleep(self._rng.uniform(0, 0.5))
            await asyncio.sleep(0.5)

    async def _work(self, client: Client, partition: int) -> None:
        while True:
            with contextlib.suppress(OttlaError, InterruptedError):
                await self._transact(client, partition)
            await asyncio.sleep(self._rng.uniform(0, 0.2))

    async def _transact(self, client: Client, partition: int) -> None:
        """Write the next offset of a partition of `in` to both partitions of `out`, and commit it."""
        group, aborts = f"g{partition}", self._rng.random() < 0.2
        async with client.transaction(group, timeout_s=10) as transaction:
            await transaction.send("out", b"aborted" if aborts else b"begun %d" % next(self._numbers), partition=0)
            await transaction.flush()  # an earlier transaction has ended now
            offset = next((each.offset for each in await _committed(client.cluster, group)), 0)
            if offset >= ((await client.admin.describe_topic("in")).partitions[partition].end_offset or 0):
                raise InterruptedError
            value = b"aborted" if aborts else b"%d@%d" % (partition, offset)
            for number in PARTITIONS:
                await transaction.send("out", value, partition=number)
                await transaction.flush()
                await asyncio.sleep(self._rng.uniform(0, 0.6))
            await transaction.commit_offsets({("in", partition): offset + 1}, group)
            if aborts:
                raise InterruptedError
        self.acknowledged.add(("out", value))

    def _clients(self, site: Site) -> list[Process]:
        works = [self._produce, *(lambda client, n=n: self._work(client, n) for n in PARTITIONS)]
        return [self._sites.spawn(site, "app", work) for work in works]

    # --- faults ------------------------------------------------------------------------------------------------------

    async def _faults(self, mirror: Process, source: Site, seconds: float) -> Process:
        """Fail nodes of both clusters, and the mirror's process. Returns the process that runs at the end."""
        rng, loop = self._rng, source.cluster.loop
        until = loop.now + seconds
        while loop.now < until:
            site, other = rng.sample([self._sites.a, self._sites.b], 2)
            cluster, fault = site.cluster, rng.choice(FAULTS)
            host = rng.choice(cluster.hosts)
            if fault == "power_of_site":
                await cluster.lose_all_power(rng)
            elif fault == "all_power":
                other.cluster.tear_writes(rng)
                await cluster.lose_all_power(rng, lambda: (other.lose_power(), mirror.kill()))  # noqa: B023
                other.cluster.start_all()
                mirror = self._mirror(source)
            elif fault != "mirror":
                getattr(cluster, fault)(host)
            else:
                old = mirror
                rng.choice([old.kill, old.pause])()
                mirror = self._mirror(source)
                loop.call_later(rng.uniform(0, 15), old.resume)
            await asyncio.sleep(rng.uniform(0.5, 4))
            cluster.mend()
            for each in (cluster, other.cluster):
                await each.until(each.in_sync, "in sync")
            if mirror.task.done():  # it could not start, or was replaced by a process that was paused at its start
                mirror = self._mirror(source)
        return mirror

    def _mirror(self, source: Site) -> Process:
        return self._sites.mirror(source)

    async def _promote_impatiently(self, site: Site, *, is_forced: bool) -> None:
        def start() -> Process:
            return self._sites.spawn(
                site, "operator", lambda c: changes.promote(c, None, None, is_forced=is_forced, yes=True)
            )

        for _ in range(self._rng.randrange(3)):
            attempts = [start() for _ in range(self._rng.randint(1, 2))]
            await asyncio.sleep(self._rng.choice([0.01, 0.05, 0.3, 1.5, 6]) * self._rng.random())
            if self._rng.random() < 0.3:
                site.cluster.kill(self._rng.choice(site.cluster.hosts))
                site.cluster.start_all()
            for each in attempts:
                self._rng.choice([each.kill, each.pause])()
                site.cluster.loop.call_later(self._rng.uniform(0, 3), each.resume)
        for _ in range(8):
            error = await start().task
            if error is None:
                return
            await asyncio.sleep(2)
        raise Violation(f"the promotion does not succeed: {error}")

    # --- the story ---------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        a, b, rng = self._sites.a, self._sites.b, self._rng
        for name in TOPICS:
            await a.admin.create_topic(name, len(PARTITIONS))
        mirror, (forgotten, *workers) = self._mirror(a), self._clients(a)
        await b.next_cut()
        mirror = await self._faults(mirror, a, rng.uniform(3, 15))
        await pass_time(a.cluster, b.cluster)
        await asyncio.sleep(rng.uniform(0, 5))
        is_lost = rng.random() < 0.7
        if is_lost:
            rng.choice([a.kill, a.lose_power])()
        await self._promote_impatiently(b, is_forced=True)
        await self._check_exact(b)
        for each in workers:
            each.kill()
        clients = self._clients(b)
        await a.start()
        await asyncio.sleep(rng.uniform(0, 3))
        back = await self._faults(self._mirror(b), b, rng.uniform(3, 10))
        await a.next_cut()
        forgotten.kill()
        for each in (mirror, *clients):
            each.kill()
        await asyncio.sleep(25)  # open transactions time out
        await self._promote_impatiently(a, is_forced=False)
        back.kill()
        await self._check_exact(a)
        await self._check_end()

    @staticmethod
    async def _check_exact(site: Site) -> None:
        """No group is ahead. Each partition of `out` has exactly the offsets that the groups have passed, once."""
        ends, expected = [end for _, end in await site.extent("in")], Counter()
        for partition in PARTITIONS:
            offset = (await site.offsets(f"g{partition}")).get(("in", partition), 0)
            if offset > ends[partition]:
                raise Violation(f"g{partition} is at {offset}, ahead of its data, which ends at {ends[partition]}")
            expected.update(b"%d@%d" % (partition, each) for each in range(offset))
        records = await site.records("out")
        for partition in PARTITIONS:
            found = Counter(each[2] for each in records.get(partition, ()) if not each[2].startswith(b"begun"))
            if found != expected:
                raise Violation(f"out-{partition} has {dict(found - expected)}, and lacks {dict(expected - found)}")

    async def _check_end(self) -> None:
        a, b = self._sites.a, self._sites.b
        found = set()
        for name in TOPICS:
            if await a.records(name) != await b.records(name):
                raise Violation(f"{name} differs between the clusters")
        for name in await a.topics():
            found.update((name.rpartition(".")[2], value) for value in await a.values(name))
        if missing := self.acknowledged - found:
            raise Violation(f"acknowledged records have vanished: {sorted(missing)}")


def run(seed: int) -> int:
    """Run one history, and return the number of its acknowledged records."""
    histories: list[Failover] = []

    async def story(sites: Sites) -> None:
        histories.append(Failover(sites, seed))
        await histories[0].run()

    two_sites(story, seed, brokers=3, seconds=900, transaction_state_log_num_partitions=2)
    return len(histories[0].acknowledged)


def main(run, description: str) -> None:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", default="0:10", metavar="FIRST:END")
    ignore_logs()
    failed = []
    for seed in range(*map(int, parser.parse_args().seeds.split(":"))):
        try:
            with contextlib.redirect_stderr(io.StringIO()):
                acknowledged = run(seed)
            print(f"seed {seed}: {acknowledged} records were acknowledged", flush=True)
        except AssertionError as error:
            failed.append(seed)
            print(f"seed {seed} has failed: {error}", flush=True)
    raise SystemExit(f"failed: {failed}" if failed else 0)


if __name__ == "__main__":
    main(run, __doc__)
