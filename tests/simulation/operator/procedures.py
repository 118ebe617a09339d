"""The procedures of the manual. Each step begins at the instant when the guide's signal allows it."""

import asyncio
import contextlib
import dataclasses
from collections.abc import Iterator
from random import Random
from unittest import mock

from ottla.broker.peers.controller_channel import ControllerChannel
from ottla.cli.cluster import upgrade_check
from ottla.cli.manage import nodes, quorum
from ottla.cli.manage.partitions import until_moved
from ottla.client.client import Client
from ottla.client.errors import OttlaError
from ottla.raft.membership import bootstrap
from ottla.raft.peers.feature_levels import KNOWN, SupportedLevels

from ..loop import PROCESS
from ..network import host_of
from ..world import SECRET, Member
from .signals import SIGNAL_S, Terminal

PREVIOUS = SupportedLevels(1, KNOWN.oldest)
"""An upgrade from here also turns on the checksums and checkpoints of level 4."""


async def restart(terminal: Terminal, member: Member) -> None:
    await terminal.stop(member)
    terminal.start(member)
    await terminal.settled(member)


async def restart_in_turn(terminal: Terminal, rng: Random) -> None:
    for member in _shuffled(terminal, rng):
        await restart(terminal, member)


async def replace_disk(terminal: Terminal, member: Member) -> None:
    """Section "A disk is lost": start the node on an empty directory, with its usual command."""
    await terminal.stop(member)
    terminal.empty_disk(member)
    terminal.start(member)
    await terminal.settled(member)


async def replace_disks_in_turn(terminal: Terminal, rng: Random) -> None:
    for member in _shuffled(terminal, rng):
        await replace_disk(terminal, member)


async def drain_in_turn(terminal: Terminal, rng: Random) -> None:
    """Section "Work on a machine", on two machines."""
    for member in _shuffled(terminal, rng)[:2]:
        number = (await terminal.node_ids())[member.host]
        await terminal.command(f"node drain {number}", lambda client, node=number: client.admin.drain_node(node))
        await terminal.stop(member)
        await asyncio.sleep(rng.uniform(0, 5))
        terminal.start(member)
        await terminal.settled(member)
        await terminal.command(f"node undrain {number}", lambda client, node=number: client.admin.undrain_node(node))


async def grow(terminal: Terminal, size: int) -> None:
    """Section "Add a node" until there are ``size``."""
    added = [terminal.add_machine() for _ in range(size - len(terminal.members))]
    for member in added:
        terminal.start(member)
    for member in added:
        await terminal.settled(member)


async def replicate(terminal: Terminal, topics: list[str]) -> None:
    """Give the topics of a grown cluster three replicas."""
    for topic in topics:

        async def add_replicas(client: Client, topic: str = topic) -> None:
            result = await client.admin.add_replicas(topic, 3)
            if result.failed:
                raise OttlaError(f"{result.failed}", code="OTTLA-INCOMPLETE")
            await until_moved(client, {move.topic_partition: move.after for move in result.moves})

        await terminal.command(f"partition move {topic} --replicas 3 --watch", add_replicas)


async def decommission(terminal: Terminal, rng: Random) -> None:
    """Section "Remove or replace a node": add a new one, move all replicas off an old one, stop it and remove it."""
    old = rng.choice(terminal.members)
    await grow(terminal, len(terminal.members) + 1)
    number = (await terminal.node_ids())[old.host]

    async def vacate(client: Client) -> None:
        await nodes._carry_out(client, await nodes._plan(client, str(number), None), str(number), None, True)

    async def remove(client: Client) -> None:
        await vacate(client)
        await nodes._retire(client, number)

    await terminal.command(f"node decommission {number} --watch", vacate)
    await terminal.stop(old)
    del terminal.cluster.members[old.host]
    await terminal.command(f"node decommission {number}", remove)
    for member in terminal.members:  # for later starts on empty disks
        terminal.join_the_others(member)


async def recover_quorum(terminal: Terminal, rng: Random, lost: list[Member]) -> None:
    """Section "A majority is lost". Mostly a service manager has started the lost nodes on empty disks before."""
    for member in lost:
        terminal.cluster.kill(member.host)
        terminal.empty_disk(member)
    survivors = ",".join(terminal.servers)
    for member in lost:
        if rng.random() < 0.75:
            terminal.start(member)
    await asyncio.sleep(rng.uniform(2, 5))
    async with asyncio.timeout(SIGNAL_S):
        while True:
            found = quorum.newest_generation(await quorum._probe_survivors(survivors, SECRET))
            best = quorum.best_of(found)
            terminal.say("quorum recover --from", best.node_id)
            try:
                await quorum._begin(next(address for address in found if found[address] is best), best, SECRET)
                break
            except OttlaError as error:
                terminal.say("quorum recover failed", str(error))
                await asyncio.sleep(1)
    for member in lost:
        if member.process is None:
            terminal.start(member)
    for member in lost:
        await terminal.settled(member)


@contextlib.contextmanager
def previous_release_on(hosts: set[str]) -> Iterator[None]:
    """Let the nodes of these hosts found a cluster at an earlier feature level, and report that as their newest.

    They run the code of this tree. tests/upgrade runs the real releases.
    """
    make = ControllerChannel._make_beat

    def beat(*arguments):
        made = make(*arguments)
        return dataclasses.replace(made, levels=PREVIOUS) if host_of(PROCESS.get()) in hosts else made

    with mock.patch.object(ControllerChannel, "_make_beat", beat), mock.patch.object(bootstrap, "KNOWN", PREVIOUS):
        yield


async def upgrade(terminal: Terminal, old_hosts: set[str]) -> None:
    """Section "Upgrade": restart the nodes in the order of `ottla upgrade check`, and finalize."""
    hosts = {number: host for host, number in (await terminal.node_ids()).items()}
    cluster = await terminal.command("upgrade check", lambda client: client.admin.describe_cluster())
    for number in upgrade_check.order_of(cluster):
        member = terminal.cluster.members[hosts[number]]
        await terminal.stop(member)
        old_hosts.discard(member.host)
        terminal.start(member)
        await terminal.settled(member)
    await terminal.command("upgrade finalize", lambda client: upgrade_check._carry_out(client, KNOWN.newest, ()))


def _shuffled(terminal: Terminal, rng: Random) -> list[Member]:
    return rng.sample(terminal.members, len(terminal.members))
