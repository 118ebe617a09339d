"""A leader checks its in-sync replicas less often while all replicas are in sync."""

import asyncio

import pytest

from ottla.broker.replication.alter_partition_manager import CHECK_INTERVAL_S, CHECKS_IN_LAG, AlterPartitionManager
from tests.simulation.loop import SimulatedLoop

from ..small_quorum import TOPIC, A, B, C, OneBroker, SmallQuorum


@pytest.mark.interpreted
def test_checks_are_rare_while_all_are_in_sync_and_frequent_while_one_can_join() -> None:
    async def run() -> None:
        quorum = SmallQuorum(A, B, C)
        quorum.create("t", TOPIC, A, B, C)
        broker = OneBroker(quorum)
        await broker.start()
        checks, leader = [], broker.replica().leader
        leader.propose_isr = lambda now_s, eligible: checks.append(loop.time())
        alter_partition = AlterPartitionManager(broker.manager, None, broker.clock, None)
        task = asyncio.create_task(alter_partition.run())
        await asyncio.sleep(broker.manager.lag_s_max - 0.01)
        assert len(checks) == CHECKS_IN_LAG

        await asyncio.sleep(0.02)
        quorum.alter_isr(TOPIC, A, B)
        await broker.see()
        checks.clear()
        alter_partition.roles_changed()
        await asyncio.sleep(3.5 * CHECK_INTERVAL_S)
        assert len(checks) == 3
        task.cancel()

    loop = SimulatedLoop(0)
    try:
        loop.run_until_complete(run())
    finally:
        loop.close()
