"""Processes die while they start, at moments when much depends on them."""

import asyncio
from typing import Any

import pytest

from ottla.broker.server import registration

from .invariants import Invariants
from .loop import PROCESS
from .workload import Workload
from .world import SimulatedCluster, host_of, simulate

pytestmark = pytest.mark.slow

CHECK_EVERY_S = 0.05


@pytest.fixture
def dying(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Let the next starts of some hosts die after the quorum has given them an epoch, before it is on the disk."""
    plan: dict[str, Any] = {"cluster": None, "left": {}}
    write = registration.write_run_record

    def write_or_die(*arguments: Any) -> None:
        host = host_of(PROCESS.get())
        if plan["left"].get(host, 0):
            plan["left"][host] -= 1
            plan["cluster"].kill(host)
            raise OSError("the process is gone")
        write(*arguments)

    monkeypatch.setattr(registration, "write_run_record", write_or_die)
    return plan


@pytest.mark.parametrize("seed", range(1))
def test_the_one_replica_that_has_everything_may_die_while_it_starts(seed: int, dying: dict[str, Any]) -> None:
    """No acknowledged record may be lost, since there is only one power loss.

    One node is cut off, so that only two have the acknowledged records. One of them loses its power. The other is
    killed, and killed again twice when it returns.
    """

    async def story(cluster: SimulatedCluster) -> int:
        dying["cluster"], dying["left"] = cluster, {}
        cluster.loop.every(CHECK_EVERY_S, Invariants(cluster).check)
        workload = Workload(cluster)
        cluster.start_all()
        await cluster.until_ready()
        await workload.start()
        await asyncio.sleep(2)
        cluster.isolate("b2")
        cluster.slow_disk("b1", 3.0)  # b1 has its data only in the page cache
        await asyncio.sleep(6)
        cluster.power_loss("b1")
        cluster.kill("b3")
        cluster.heal()
        cluster.start("b1")
        dying["left"] = {"b3": 2}
        for _ in range(3):
            cluster.start("b3")
            await asyncio.sleep(4)
            if cluster.members["b3"].process is not None:
                break
        assert dying["left"] == {"b3": 0}, "it was to die twice"
        cluster.mend()
        await cluster.until(cluster.in_sync, "whole again", 60)
        await workload.finish()
        return workload.report.total

    outcome = simulate(seed, story)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail(60)}"
    assert outcome.result > 20
