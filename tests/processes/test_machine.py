"""All nodes of a machine behind one command: `ottla start --processes N`."""

import asyncio
import contextlib
import os
import select
import signal
from collections import Counter
from pathlib import Path

import pytest

from ottla.client.client import Client, connect
from ottla.client.errors import OttlaError

from .harness import NodeProcess, ottla
from .machine import Machine
from .node_checks import started
from .nursery import pidfd_open

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def leaders(client: Client, topic: str) -> Counter[int | None]:
    [found] = [each for each in await client.admin.list_topics(current=True) if each.name == topic]
    return Counter(partition.leader for partition in found.partitions)


async def test_a_node_gets_a_second_process_and_gives_it_up(tmp_path: Path) -> None:
    machine = Machine(tmp_path / "m", 1)
    async with started(machine):
        await machine.until_ready()
        async with connect([machine.address]) as client:
            await client.admin.alter_broker_config(None, {"auto.balance": "off"})  # "old" is to stay on node 1
            await client.admin.create_topic("old", partitions=2, replication=1)
            async with client.producer() as producer:
                await asyncio.gather(*(producer.send("old", b"x", partition=n % 2) for n in range(10)))
        assert await machine.stop() == 0

    machine.grow(2)
    async with started(machine):
        await machine.until_ready()
        async with connect(machine.addresses) as client:
            await client.admin.create_topic("new", partitions=4)
            assert await leaders(client, "new") == {1: 2, 2: 2}
            assert await leaders(client, "old") == {1: 2}
            with pytest.raises(OttlaError, match="on one machine"):
                await client.admin.create_topic("two", partitions=1, replication=2)
            servers = ("--servers", machine.address)
            assert "127.0.0.1 is drained" in ottla("node", "drain", "127.0.0.1", *servers).stderr
            nodes = (await client.admin.describe_cluster()).nodes
            assert [node.endpoint.drained for node in nodes] == [True, True]
            await client.admin.undrain_node(1)
        assert await machine.stop() == 0

    machine.grow(1)
    async with started(machine):
        assert await machine.ended() == 1
    assert "OTTLA-NODE-AWAY: n2 has partitions" in machine.log
    assert "ottla node decommission 2 --watch" in machine.log

    machine.grow(2)
    async with started(machine):
        await machine.until_ready()
        assert ottla("node", "decommission", "2", "--watch", "-y", *servers).returncode == 0
        assert await machine.stop() == 0
    machine.grow(1)
    async with started(machine):
        await machine.until_ready()
        async with connect([machine.address]) as client:
            assert await leaders(client, "new") == {1: 4}
            async with client.consumer("old", start="earliest") as consumer:
                assert len([await anext(consumer) for _ in range(10)]) == 10


async def test_the_processes_end_together(tmp_path: Path) -> None:
    machine = Machine(tmp_path / "m", 2)
    async with started(machine):
        await machine.until_ready()
        first, second = machine.pids()
        os.kill(second, signal.SIGKILL)
        assert await machine.ended() == 1
    assert '"event": "process.ended"' in machine.log
    assert not Path(f"/proc/{first}").exists()

    async with started(machine):
        await machine.until_ready()
        left = {pidfd_open(pid): pid for pid in machine.pids()}
        await NodeProcess.kill(machine)  # only the parent, which cannot inform its nodes
        try:
            for process in left:
                assert (await asyncio.to_thread(select.select, [process], [], [], 30))[0]
        finally:
            for process, pid in left.items():
                if not select.select([process], [], [], 0)[0]:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
                os.close(process)
    assert machine.log.count('"clean": true') == 3
