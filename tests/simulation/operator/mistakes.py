"""Ordinary mistakes of an operator, each on one node. All end when that node is settled again."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from random import Random

from ottla.client.client import Client
from ottla.log.segment.segment_names import LOG_SUFFIX, TXN_INDEX_SUFFIX

from ..crashing_storage import CrashingStorage
from ..world import Member, Violation
from .procedures import restart
from .signals import SIGNAL_S, Terminal
from .workload import DELETE_RETENTION_S, EVENTS

REPLACE_S, AWAY_S = 4.0, 6.0
TIMERS = {"quorum.replace.ms": int(REPLACE_S * 1000), "auto.balance.away.ms": int(AWAY_S * 1000)}
"""These timers are short, so that a few seconds stand for a week."""
WEEK_S = AWAY_S + 4 * DELETE_RETENTION_S
CHANGES, CHANGE_ENTRIES = 40, 350
"""The changes of the metadata in a week fill several responses to a node that catches up."""
SCRATCH = "scratch"


async def forget_mount(terminal: Terminal, rng: Random, member: Member) -> None:
    """The node starts on its empty mount point. The operator notices that before ``auto.balance.away.ms`` has passed.

    If the node calls itself settled until then, the operator restarts the next one.
    """
    await terminal.config_set({"auto.balance.away.ms": None})
    await terminal.stop(member)
    disk = terminal.empty_disk(member)
    terminal.start(member)
    noticed = asyncio.create_task(asyncio.sleep(rng.uniform(3, 15)))
    if await terminal.not_settled_within(member, rng.uniform(1, 10)) is None and rng.random() < 0.5:
        await restart(terminal, rng.choice([each for each in terminal.members if each is not member]))
    await noticed
    await terminal.stop(member)
    terminal.say("mount", member.host)
    member.storage = disk
    member.ends.clear()
    terminal.start(member)
    await terminal.settled(member)
    await terminal.config_set(TIMERS)


async def restore_snapshot(terminal: Terminal, rng: Random, member: Member) -> None:
    """The machine is reset to a snapshot from a while ago, which was made while its node ran or was stopped."""
    is_stopped = rng.random() < 0.5
    if is_stopped:
        await terminal.stop(member)
    snapshot = member.storage.copy()
    if is_stopped:
        terminal.start(member)
        await terminal.settled(member)
    await asyncio.sleep(rng.uniform(1, WEEK_S))
    await terminal.stop(member)
    terminal.say("snapshot", member.host)
    member.storage = snapshot
    terminal.start(member)
    await terminal.settled(member)


async def delete_file(terminal: Terminal, rng: Random, member: Member, kind: str) -> None:
    """Files of a stopped node are deleted. If it refuses to start without them, it gets an empty disk."""
    await terminal.stop(member)
    files = list(_files(member.storage, Path("/", member.host)))
    of_events = [path for path in files if path.parent.name.startswith(EVENTS)]
    if kind == "oldest_segment":
        chosen = [path for path in of_events if path.suffix == LOG_SUFFIX and not int(path.stem)][:1]
        if chosen and rng.random() < 0.5:  # with its indexes
            chosen = [path for path in of_events if path.with_suffix(LOG_SUFFIX) == chosen[0]]
    elif kind == "txn_index":
        chosen = [path for path in files if path.suffix == TXN_INDEX_SUFFIX]
    else:  # each kind of file is as likely as the others
        suffix = rng.choice(sorted({path.suffix for path in files}))
        chosen = [rng.choice([path for path in files if path.suffix == suffix])]
    for path in chosen:
        terminal.say("rm", str(path))
        member.storage.remove(path)
    terminal.cluster.excused.add(member.host)
    terminal.start(member)
    refusal = await terminal.not_settled_within(member, SIGNAL_S)
    terminal.cluster.excused.discard(member.host)
    if refusal is None:
        return
    if member.process is not None or kind != "any_file" or "OTTLA-" not in refusal:
        raise Violation(f"{member.host} is not settled without {chosen}: {refusal}")
    terminal.empty_disk(member)
    terminal.start(member)
    await terminal.settled(member)


async def leave_off(terminal: Terminal, member: Member) -> None:
    """The node stays off for a week: tombstones and markers expire, and others take its vote and its replicas."""

    async def change_metadata(client: Client) -> None:
        if SCRATCH not in [topic.name for topic in await client.admin.list_topics()]:
            await client.admin.create_topic(SCRATCH, partitions=1, replication=2)
        for number in range(CHANGES):
            replicas = ",".join(f"{10**9 + entry}:{10**9 + number}" for entry in range(CHANGE_ENTRIES))
            await client.admin.alter_topic_config(SCRATCH, {"leader.replication.throttled.replicas": replicas})
        await client.admin.delete_topic(SCRATCH)

    await terminal.stop(member)
    await terminal.command("topic set", change_metadata)
    await asyncio.sleep(WEEK_S)
    terminal.start(member)
    await terminal.settled(member)


def _files(storage: CrashingStorage, directory: Path) -> Iterator[Path]:
    for name in storage.listdir(directory):
        if storage.file_size(directory / name) is None:
            yield from _files(storage, directory / name)
        else:
            yield directory / name
