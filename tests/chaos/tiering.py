"""Runs any workload on tiered topics: with tiny parts, almost no local retention, and a faulty store.

The store's faults are no acts of the schedule. They change every few seconds, so that they meet all other faults.
"""

import asyncio
from contextlib import AbstractContextManager
from typing import Any

from ottla.client.client import connect
from tests.simulation.planted.base import put_at, together
from tests.simulation.remote_store import StoreFaults
from tests.simulation.store_invariants import StoreInvariants
from tests.simulation.world import CLIENT, SimulatedCluster, seeded

SETTINGS = {"remote_part_bytes": 300, "log_retention_check_interval_ms": 1_000, "remote_delete_grace_ms": 2_000}
"""A part has about four batches, and a block two."""
LATE_S = 4.0
FAULTS = (
    StoreFaults(),
    StoreFaults(fail=0.05, lose=0.05, late=0.03, damage=0.05, late_s=LATE_S),
    StoreFaults(fail=0.02, lose=0.02, late=0.02, damage=0.02, hang=0.01, late_s=LATE_S),
    StoreFaults((0.05, 0.5), lose=0.1, late=0.1, late_s=LATE_S),
)
OUTAGE_PROBABILITY = 0.25
TICK_S = 0.1


def scaled_down() -> AbstractContextManager[Any]:
    """Let short runs have several blocks in a part, an index of several levels, and the delayed sweep for leftovers."""
    return together(
        put_at("ottla.log.remote.part.BLOCK_BYTES", 160),
        put_at("ottla.log.remote.part.BASE", 3),
        put_at("ottla.broker.remote.manager.DELAYED_SWEEP_S", 3 * LATE_S),
    )()


class Tiering:
    """The store of one run."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        assert cluster.store is not None
        self.store = cluster.store
        self.invariants = StoreInvariants(cluster)
        self._cluster = cluster
        self._rng = seeded(cluster.seed, "store faults")
        self._disturbing: asyncio.Task[None] | None = None

    async def begin(self, *, calm: bool) -> None:
        """Wait until tiering has begun, set the defaults of topics, and start the faults."""
        managers = [member.node.components.manager for member in self._cluster.running()]
        await self._cluster.until(lambda: all(each.image.remote.store_id for each in managers), "tiering")
        await self._cluster.loop.spawn(CLIENT, self._configure())
        if not calm:
            self._disturbing = asyncio.create_task(self._disturb())

    def heal(self) -> None:
        """End the faults, and the requests that hang."""
        if self._disturbing is not None:
            self._disturbing.cancel()
        self.store.heal()
        self.store.reset_connections()

    async def _configure(self) -> None:
        defaults = {
            "log.segment.bytes": self._rng.choice((500, 1_000)),
            "log.local.retention.bytes": self._rng.choice((0, 0, 500)),
            "log.segment.delete.delay.ms": 1_000,
        }
        async with connect(self._cluster.servers) as client:
            await client.admin.alter_broker_config(None, defaults)

    async def _disturb(self) -> None:
        rng, store, hosts = self._rng, self.store, self._cluster.hosts
        while True:
            faults, outage = rng.choice(FAULTS), None
            if rng.random() < OUTAGE_PROBABILITY:
                outage = rng.choice(("all", "bucket", *hosts))
            for _ in range(round(rng.uniform(0.5, 5) / TICK_S)):  # each act of the schedule may heal the store
                store.faults, store.has_bucket = faults, outage != "bucket"
                store.unreachable = {host for host in hosts if outage in (host, "all")}
                await asyncio.sleep(TICK_S)
