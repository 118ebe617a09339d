"""``ottla_backup_age_seconds`` counts from the last backup, whatever restarts have come since."""

import asyncio
import re

import pytest

from ottla.backup.nodes import Nodes
from ottla.protocol.backups import BackupMadeRequest, MadeNoted

from .signals import as_client, check
from .world import SimulatedCluster

pytestmark = pytest.mark.slow

HOUR_S = 3600


def test_a_restart_does_not_reset_the_age_of_the_last_backup() -> None:
    async def hours_after_restart(cluster: SimulatedCluster, hours: int) -> int:
        (member,) = cluster.members.values()
        cluster.kill(member.host)
        member.skew_s += hours * HOUR_S
        cluster.start_all()
        await cluster.until_ready()
        text = await cluster.loop.spawn(member.process, member.node.metrics.exposition_in_turns())
        (age_s,) = re.findall(rb"^ottla_backup_age_seconds (.*)", text, re.MULTILINE)
        return int(float(age_s) / HOUR_S)

    async def note_backup(client) -> None:
        nodes = Nodes(client)
        await nodes.refresh()
        await nodes.send_to_all(BackupMadeRequest(), MadeNoted)

    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        await asyncio.sleep(700)
        assert await hours_after_restart(cluster, 3) == 3, "without a backup, it counts from the first start"
        await as_client(cluster, note_backup)
        assert await hours_after_restart(cluster, 2) == 2

    check(story, 1, brokers=1)
