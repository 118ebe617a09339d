"""Two simulated clusters, the processes of mirrors between them, and an operator's commands."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from types import SimpleNamespace

from ottla.cli.mirror import changes, sites as commands
from ottla.client import Client, OttlaError, connect
from ottla.client.reports.mirrors import MirrorReport, describe_mirrors, read_state
from ottla.mirror import process
from ottla.mirror.groups import _committed
from ottla.mirror.roles import read_site
from ottla.mirror.settings import MirrorSettings
from tests.helpers.polling import until
from tests.simulation.signals import check
from tests.simulation.world import CLIENT, SimulatedCluster, Violation

SMALL = {
    "offsets_topic_num_partitions": 1,
    "transaction_state_log_num_partitions": 1,
}
STORY_S = 200
Records = dict[int, list[tuple]]


class Site:
    """One of the clusters. ``client`` belongs to a process that never fails."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        self.client: Client = connect(cluster.servers)
        self.client.cluster.follows = False

    @property
    def kafka(self) -> str:
        return ",".join(f"{host}:{port}" for host, port in self.cluster.kafka_servers)

    @property
    def admin(self):
        return self.client.admin

    async def send(self, topic: str, *values: bytes | None, partition: int = 0, **options) -> None:
        async with self.client.producer() as producer:
            for value in values:
                await producer.send(topic, value, partition=partition, **options)

    async def transact(self, name: str, topic: str, *values: bytes, aborts: bool = False) -> None:
        with suppress(InterruptedError):
            async with self.client.transaction(name) as transaction:
                for value in values:
                    await transaction.send(topic, value, partition=0)
                if aborts:
                    raise InterruptedError

    async def records(self, topic: str) -> Records:
        """Return the committed records of each partition, with everything that a mirror must keep."""
        found: Records = {}
        async with self.client.consumer(topic, start="earliest") as consumer:
            async for each in consumer.read_to_end():
                record = each.offset, each.key, each.value, each.timestamp_ms, tuple(each.headers)
                found.setdefault(each.partition, []).append(record)
        return found

    async def values(self, topic: str) -> list[bytes | None]:
        return [record[2] for _, records in sorted((await self.records(topic)).items()) for record in records]

    async def extent(self, topic: str) -> list[tuple[int, int]]:
        described = await self.admin.describe_topic(topic, current=True)
        return [(each.start_offset, each.end_offset) for each in described.partitions]

    async def offsets(self, group: str) -> dict[tuple[str, int], int]:
        return {(each.topic, each.partition): each.offset for each in await _committed(self.client.cluster, group)}

    async def topics(self) -> list[str]:
        return [each.name for each in await self.admin.list_topics(current=True) if not each.name.startswith("_")]

    async def report(self) -> MirrorReport:
        (report,) = await describe_mirrors(self.client)
        return report

    async def problems(self) -> str:
        return " ".join(f"{each.problem} {each.remedy}" for each in (await self.report()).notices)

    async def until(self, condition: Callable[[], Awaitable[object]], what: str, seconds: float = 90) -> None:
        try:
            await until(condition, what, interval_s=0.5, timeout_s=seconds)
        except AssertionError as error:
            raise Violation(f"not {what} within {seconds} s: {await describe_mirrors(self.client)}") from error

    async def until_named(self, text: str) -> None:
        async def is_named() -> bool:
            return bool(await describe_mirrors(self.client)) and text in await self.problems()

        await self.until(is_named, f"named: {text}")

    async def next_cut(self, seconds: float = 90) -> None:
        """Wait for a cut that begins after this call, and give the process the time to write its groups."""
        began_ms = self.client.cluster.clock.now_ms()

        async def is_taken() -> bool:
            if "_mirror.main" not in [each.name for each in await self.admin.list_topics()]:
                return False
            cut = (await read_state(self.client, "main")).state.cut
            return cut is not None and cut.time_ms > began_ms

        await self.until(is_taken, "cut", seconds)
        await asyncio.sleep(1)

    def promote(self, pattern: str | None = None, *, force: bool = False):
        return changes.promote(self.client, None, pattern, is_forced=force, yes=True)

    def switch(self):
        return commands.switch(self.client, None, yes=True)

    def cancel_switch(self):
        return commands.cancel_switch(self.client, None)

    def failover(self, *, force: bool = False):
        return commands.failover(self.client, None, force=force, yes=True)

    def drill(self):
        return commands.drill(self.client, None, yes=True)

    def end_drill(self):
        return commands.end_drill(self.client, None, yes=True)

    def resend(self, *topics: str, force: bool = False):
        return commands.resend(self.client, [*topics], None, connect, force=force, yes=True)

    async def saved(self) -> list[str]:
        return [name for name in await self.topics() if name.startswith("removed.")]

    async def role(self) -> tuple[str, int]:
        site = await read_site(self.client)
        return site.role, site.term

    async def until_role(self, role: str, term: int) -> None:
        async def has_role() -> bool:
            return await self.role() == (role, term)

        await self.until(has_role, f"{role} in term {term}")

    async def refusal(self, pattern: str | None = None) -> str:
        try:
            await self.promote(pattern)
        except OttlaError as error:
            return str(error)
        raise Violation("the promotion was not refused")

    def resync(self, *, promoted: bool = False):
        return changes.resync(self.client, None, None, with_promoted=promoted, yes=True)

    def lose_power(self) -> None:
        for host in self.cluster.hosts:
            self.cluster.power_loss(host)

    def lose_unsynced_data(self) -> None:
        self.kill()
        for member in self.cluster.members.values():
            member.storage = member.storage.crash(SimpleNamespace(randbelow=lambda limit: 0))

    def kill(self) -> None:
        for host in self.cluster.hosts:
            self.cluster.kill(host)

    async def start(self) -> None:
        self.cluster.start_all()
        await self.cluster.until(self.cluster.in_sync, "in sync")


class Process:
    """A process on a host of its own, which can be killed and paused."""

    def __init__(self, site: Site, host: str, number: int, work: Callable[[Client], Awaitable]) -> None:
        async def connected():
            async with connect(site.cluster.servers) as client:
                return await work(client)

        async def caught():
            try:
                return await connected()
            except OttlaError as error:
                return error

        self._loop = site.cluster.loop
        self.name = f"{host}#{number}"
        self.task = self._loop.spawn(self.name, caught())

    def kill(self) -> None:
        self._loop.kill(self.name)
        self._loop.network.process_died(self.name)

    def pause(self) -> None:
        self._loop.stop_process(self.name)

    def resume(self) -> None:
        self._loop.continue_process(self.name)


class Sites:
    """The first primary ``a``, and the cluster ``b`` that gets its copy."""

    def __init__(self, a: SimulatedCluster, b: SimulatedCluster) -> None:
        self.a, self.b = Site(a), Site(b)
        self.processes: list[Process] = []

    def spawn(self, site: Site, host: str, work: Callable[[Client], Awaitable]) -> Process:
        self.processes.append(started := Process(site, host, len(self.processes) + 1, work))
        return started

    def mirror(self, source: Site | None = None, **settings) -> Process:
        """Start a process that mirrors ``source``, by default ``a``, to the other site."""
        source = source or self.a
        wanted = MirrorSettings(source=source.kafka, **settings)
        return self.spawn(self.b if source is self.a else self.a, "mirror", lambda client: process.run(client, wanted))


def two_sites(
    story: Callable[[Sites], Awaitable], seed: int = 1, brokers: int = 1, seconds: float = STORY_S, **settings
) -> None:
    """Run a story with two clusters of so many brokers."""
    settings = SMALL | settings

    async def with_destination(a: SimulatedCluster) -> None:
        b = SimulatedCluster(a.loop, seed + 1_000_000, brokers, settings, kafka=True, site=1)
        for cluster in (a, b):
            cluster.start_all()
        for cluster in (a, b):
            await cluster.until_ready()

        async def as_client() -> None:
            sites = Sites(a, b)
            try:
                async with asyncio.timeout(seconds):
                    await story(sites)
            finally:
                for each in sites.processes:
                    if each.task.done() and not each.task.cancelled():
                        each.task.result()  # a bug in a process is the cause of whatever else has failed
                    each.kill()

        await a.loop.spawn(CLIENT, as_client())
        assert not a.violations + b.violations

    check(with_destination, seed, brokers=brokers, settings=settings, kafka=True)
