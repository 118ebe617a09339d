"""Switches, failovers and drills while programs run at both sites, and commands go to random clusters.

    python -m tests.mirror.failovers --seeds 0:200

A shop's database survives everything. Each site has a relay of its outbox, and the clients of promotions.py, which are
restarted only when they fail. Sites are lost and return, nodes and the mirror fail, and commands are killed and paused.

At the end, the primary must have each order of the database exactly once, and each output exactly once. It must have
each acknowledged record too: at once if there were only switches, and otherwise after `ottla mirror resend`.
"""

import asyncio
import contextlib
from collections import Counter
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from ottla.cli.mirror import changes, sites as commands
from ottla.client import Client, OttlaError, connect
from ottla.client.reports.mirrors import mirror_names, read_state
from ottla.mirror.roles import read_site
from tests.simulation.age import pass_time
from tests.simulation.world import Violation

from . import promotions
from .outbox import Shop
from .promotions import PARTITIONS
from .sites import Process, Site, Sites, two_sites

TOPICS = (*promotions.TOPICS, "orders")
LOSSLESS = {
    "switch": partial(commands.switch, name=None, yes=True),
    "cancel": partial(commands.cancel_switch, name=None),
    "drill": partial(commands.drill, name=None, yes=True),
    "end": partial(commands.end_drill, name=None, yes=True),
    "resync": partial(changes.resync, name=None, pattern=None, with_promoted=True, yes=True),
}
COMMANDS = LOSSLESS | {
    "failover": partial(commands.failover, name=None, force=False, yes=True),
    "force": partial(changes.promote, name=None, pattern=None, is_forced=True, yes=True),
}


class History(promotions.Failover):
    """One history. ``told`` has what happened in it, for the report of a failure."""

    def __init__(self, sites: Sites, seed: int, shop: Shop) -> None:
        super().__init__(sites, seed)
        self.told: list[str] = []
        self._shop = shop
        self._both = [sites.a, sites.b]
        self._loop = sites.a.cluster.loop
        self._is_lossless = self._rng.random() < 0.35
        self._process = sites.mirror()

    def _tell(self, site: Site, what: object) -> None:
        self.told.append(f"{self._loop.now:.1f} {'ab'[site is self._sites.b]}: {what}")

    # --- programs ----------------------------------------------------------------------------------------------------

    async def _order(self) -> None:
        while True:
            self._shop.order(b"order %d" % next(self._numbers), key=b"k")
            await asyncio.sleep(self._rng.uniform(0, 1.5))

    def _supervised(self, site: Site, work) -> asyncio.Task:
        """Run a program at a site, with both sites' addresses or only its own. It starts if it finds a primary."""
        servers = [it for each in self._rng.choice([[site], self._both]) for it in each.cluster.servers]

        async def run() -> None:
            while True:
                with contextlib.suppress(OttlaError):
                    async with connect(servers) as client:
                        if (found := client.cluster.latest.site).role == "primary" and not found.is_provisional:
                            self._tell(site, f"a program has stopped: {await work(client)}"[:120])
                await asyncio.sleep(self._rng.uniform(5, 15))

        return self._loop.spawn(f"app#{next(self._numbers)}", run())

    # --- the operator ------------------------------------------------------------------------------------------------

    def _command(self, site: Site, name: str) -> Process:
        async def pinned(client: Client) -> None:
            client.cluster.follows = False
            await COMMANDS[name](client)

        self._tell(site, name)
        return self._sites.spawn(site, "operator", pinned)

    async def _finished(self, site: Site, name: str) -> OttlaError | None:
        self._tell(site, error := await self._command(site, name).task)
        return error

    async def _type(self) -> None:
        rng = self._rng
        site, name = (
            rng.choice(self._both),
            rng.choice(["switch", "switch", *(LOSSLESS if self._is_lossless else COMMANDS)]),
        )
        if rng.random() < 0.6:
            await self._finished(site, name)
        else:
            command = self._command(site, name)
            await asyncio.sleep(rng.choice([0.05, 0.3, 1.5, 6]) * rng.random())
            for each in [command, self._process][: rng.randint(1, 2)]:
                (fault := rng.choice([each.kill, each.pause]))()
                self._tell(site, f"{fault.__name__} {each.name}")
                self._loop.call_later(rng.uniform(0, 10), each.resume)
                if each is self._process:
                    self._process = self._sites.mirror()
        if (await site.role())[0] == "drill" and self._is_lossless:
            with contextlib.suppress(OttlaError):
                async with site.client.producer(delivery_timeout_s=1) as producer:
                    await producer.send("orders", b"drill")

    async def _lose_primary(self) -> None:
        await self._settle()
        primary, standby = await self._by_role()
        await asyncio.sleep(self._rng.uniform(0, 5))
        self._tell(primary, "is lost")
        self._rng.choice([primary.kill, primary.lose_power])()
        if is_down := self._rng.random() < 0.5:  # so the old primary takes writes when it returns
            self._process.kill()
        if error := await self._finished(standby, "failover"):
            raise Violation(f"the failover has failed: {error}")
        await asyncio.sleep(self._rng.uniform(0, 15))
        await primary.start()
        if is_down:
            await asyncio.sleep(self._rng.uniform(0, 15))
            self._process = self._sites.mirror()

    async def _by_role(self) -> list[Site]:
        return self._both if (await self._sites.a.role())[0] == "primary" else self._both[::-1]

    async def _next_command(self, site: Site) -> str | None:
        """Return the command that `ottla mirror show` and `ottla status` ask for, or None."""
        if not await mirror_names(site.client):
            return None
        state = (await read_state(site.client, "main")).state
        if state.drill is not None:
            return "end"
        if state.promotion is not None:
            return "failover" if state.promotion.is_forced else "switch"
        return self._rng.choice(["failover", "resync"]) if (await read_site(site.client)).is_provisional else None

    async def _settle(self) -> None:
        """Follow the hints until there are a primary and its standby, with no command left running."""
        for each in self._sites.processes:
            if each.name.startswith("operator"):
                each.kill()
        for _ in range(40):
            if self._process.task.done():
                self._process = self._sites.mirror()
            asked = [(site, name) for site in self._both if (name := await self._next_command(site))]
            for site, name in asked:
                await self._finished(site, name)
            primary, standby = await self._by_role()
            roles = [await primary.role(), await standby.role()]
            is_settled = not asked and roles == [("primary", roles[0][1]), ("standby", roles[0][1])]
            if is_settled and (await read_state(standby.client, "main")).state.switch is None:
                if await mirror_names(primary.client) and (await read_state(primary.client, "main")).state.rewinds:
                    raise Violation("a rewind of the primary is pending")
                return await standby.next_cut()
            await asyncio.sleep(3)
        raise Violation(f"the roles stay {roles}: {[await each.problems() for each in self._both[::-1]]}")

    # --- the story ---------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        a, b, rng = self._sites.a, self._sites.b, self._rng
        for name in TOPICS:
            await a.admin.create_topic(name, len(PARTITIONS))
        await b.next_cut()
        writers = [asyncio.create_task(self._order()), *(self._supervised(it, self._produce) for it in self._both)]
        writers += [self._supervised(it, partial(self._work, partition=n)) for n, it in enumerate(self._both)]
        relays = [self._supervised(site, self._shop.relay) for site in self._both]
        steps = (
            ["type"] * rng.randint(5, 9)
            + ["faults", "time"]
            + ["lose"] * (0 if self._is_lossless else rng.randint(1, 2))
        )
        for step in rng.sample(steps, len(steps)):
            await asyncio.sleep(rng.uniform(0, 4))
            if self._process.task.done():
                self._process = self._sites.mirror()
            if step == "faults":
                self._command(rng.choice(self._both), "switch")
                self._process = await self._faults(self._process, a, rng.uniform(2, 6))
            else:
                await {
                    "type": self._type,
                    "lose": self._lose_primary,
                    "time": partial(pass_time, a.cluster, b.cluster),
                }[step]()
        await self._settle()
        await _stop(writers)
        await self._check_orders()
        await _stop(relays)
        await asyncio.sleep(25)  # open transactions time out
        await self._check_end()

    async def _check_orders(self) -> None:
        primary, _ = await self._by_role()
        orders, until = self._shop.orders(), self._loop.now + 120
        while (found := await primary.values("orders")) != orders:
            if self._loop.now > until:
                extra, lacking = Counter(found) - Counter(orders), Counter(orders) - Counter(found)
                raise Violation(f"the primary's orders differ from the database's: {[*extra]} more, {[*lacking]} less")
            await asyncio.sleep(3)

    async def _check_end(self) -> None:
        primary, standby = await self._by_role()
        await self._check_exact(primary)
        for site in self._both:
            if (saved := await site.saved()) and self._is_lossless:
                raise Violation(f"switches and drills have left {saved}")
            for name in saved:
                if name.endswith((".in", ".orders")):
                    await site.resend(name)
        await self._check_orders()
        found = Counter(await primary.values("in"))
        if missing := {value for topic, value in self.acknowledged if topic == "in"} - found.keys():
            raise Violation(f"the primary lacks acknowledged records: {sorted(missing)}")
        if self._is_lossless and (repeated := [value for value, count in found.items() if count > 1]):
            raise Violation(f"switches have repeated records: {repeated}")
        await standby.next_cut()
        for name in TOPICS:
            if await primary.records(name) != await standby.records(name):
                raise Violation(f"{name} differs between the clusters")


async def _stop(tasks: list[asyncio.Task]) -> None:
    for task in tasks:
        if not task.cancel():
            task.result()


def run(seed: int) -> int:
    """Run one history, and return the number of its acknowledged records."""
    histories: list[History] = []

    async def story(sites: Sites) -> None:
        histories.append(History(sites, seed, Shop(Path(directory, "shop.db"))))
        await histories[0].run()

    with TemporaryDirectory() as directory:
        try:
            two_sites(story, seed, brokers=1 if seed % 3 else 3, seconds=1500, transaction_state_log_num_partitions=2)
        except AssertionError as error:
            raise AssertionError("\n".join([str(error), *(line for it in histories for line in it.told)])) from error
    return len(histories[0].acknowledged)


if __name__ == "__main__":
    promotions.main(run, __doc__)
