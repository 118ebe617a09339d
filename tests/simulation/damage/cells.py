"""Runs cells of the matrix. One run harms the same kind of file in all partitions, so it has a cell for each topic."""

import asyncio
from contextlib import closing
from random import Random
from typing import NamedTuple

from ottla.client.client import Client
from ottla.protocol.message import AUDIT_TOPIC, INTERNAL_TOPICS

from ..invariants import check_equal_logs
from ..short_histories import early_restart_points
from ..small_key_indexes import small_key_indexes
from ..world import Member, Outcome, SimulatedCluster, Violation, simulate
from .files import GROUPS, HARMS, KEY_RUN, KINDS, WHOLE_SEGMENT, choose, harmed
from .scene import (
    ROOT,
    SETTINGS,
    STOPS,
    TOPICS,
    VICTIM,
    ReadRecord,
    as_client,
    let_victim_lead,
    observe,
    on_node,
    parts_of,
    read,
    scene_of,
    until_whole,
)

REMEDIES = {
    "move the directory away and let the node start empty": ROOT,
    "its files aside, meta.properties included": ROOT / "logs",
}
"""The words of the refusals that are accepted, and the directory that the run then removes."""


class Run(NamedTuple):
    """One harm of one kind of file. ``seed`` chooses the bits and the cuts."""

    stop: str
    kind: str
    harm: str
    seed: int = 0

    def __str__(self) -> str:
        return f"{self.stop} {self.kind} {self.harm}" + (f" {self.seed}" if self.seed else "")

    @property
    def needs_scrub(self) -> bool:
        """Whether a start may miss the harm. Otherwise the victim leads before the scrub too."""
        if self.kind.startswith(KEY_RUN):  # each lookup checks what it reads
            return False
        return self.harm in ("flip", "older") or (self.harm.startswith("cut") and ".timeindex" in self.kind)

    def changes(self) -> dict[str, dict[str, bytes | None]]:
        """Return the changed files of each cell, by their directory. A harm that changes nothing has no cell."""
        scene, rng = scene_of(self.stop), Random(str(self))
        cells = {}
        for directory, names in choose(self.kind, scene.names).items():
            files = {name: harmed(self.harm, name, scene.versions[name], rng) for name in names}
            if any(data != scene.versions[name][-1] for name, data in files.items()):
                cells[directory] = files
        return cells


def all_runs(seed: int = 0) -> list[Run]:
    """Return the whole matrix."""
    pairs = [*((kind, harm) for kind in KINDS for harm in HARMS), *((group, "delete") for group in GROUPS)]
    return [Run(stop, kind, harm, seed) for stop in STOPS for kind, harm in pairs if _differs(stop, kind, harm)]


def _differs(stop: str, kind: str, harm: str) -> bool:
    """Return whether a run can end otherwise than the one after a clean stop."""
    if stop == "successor":
        return kind.startswith(("raft/", "identity", "voters"))
    if stop == "last":  # no node can notice other harms before it has read or compared its logs
        return harm in ("delete", "empty") and not kind.endswith("middle")
    if stop == "killed" and kind.endswith(("first", "middle")):  # below the recovery point
        return kind.startswith(("logs/P/N.log", WHOLE_SEGMENT)) and harm == "delete"
    return stop == "clean" or kind.startswith(("logs/", "raft/wal", "run.json"))


def run_cells(run: Run) -> Outcome:
    """Run the cells. The result of the outcome is true if the victim has refused to start."""
    scene, cells = scene_of(run.stop), run.changes()

    async def story(cluster: SimulatedCluster) -> bool:
        assert cluster.store is not None
        await asyncio.sleep(scene.ended_s)
        cluster.store.objects.update(scene.objects)
        for host, member in cluster.members.items():
            member.storage = scene.disks[host].copy()
        for files in cells.values():
            _apply(cluster.members[VICTIM], files)
        was_refused = await _start(cluster, run.stop)
        await until_whole(cluster)
        if not run.needs_scrub:
            await let_victim_lead(cluster)
            _compare(scene.seen, await as_client(cluster, observe), "before the scrub")
        was_sound = await as_client(cluster, _scrub)
        if not was_sound:
            await cluster.until(lambda: bool(parts_of(cluster).logs.quarantined), "set aside")
            await until_whole(cluster)
            if not await as_client(cluster, _scrub):
                raise Violation("a second scrub has found damage too")
        if run.needs_scrub or not was_sound:
            await let_victim_lead(cluster)
            _compare(scene.seen, await as_client(cluster, observe), "after the scrub")
        await _check_end(cluster)
        await on_node(cluster, VICTIM, lambda parts: parts.storage.log_cleaner.clean())
        table = _last_values(await as_client(cluster, lambda client: read(client, "compacted", "read_committed")))
        _compare(_last_values(scene.seen["compacted, read_committed"]), table, "after a compaction")
        return was_refused

    with small_key_indexes(), early_restart_points():
        # With the scene's seed, 1, a node would draw its earlier incarnation id again.
        return simulate(2 * run.seed, story, settings=SETTINGS, remote=True)


def _apply(victim: Member, files: dict[str, bytes | None]) -> None:
    storage = victim.storage
    for name, data in files.items():
        path = ROOT / name
        if data is not None:
            with closing(storage.open(path)) as file:
                file.truncate(0)
                file.append(data)
            continue
        storage.remove(path)
        while len(files) > 1 and (path := path.parent) != ROOT and storage.remove_if_empty(path):
            pass


async def _start(cluster: SimulatedCluster, stop: str) -> bool:
    """Start all nodes, and follow the remedy if the victim refuses. Returns whether it did."""
    victim = cluster.members[VICTIM]
    cluster.excused.add(VICTIM)
    cluster.start("b1")
    if stop == "last":
        cluster.start(VICTIM)
        await asyncio.sleep(8)
        cluster.start("b2")
    else:
        cluster.start("b2")
        await cluster.until(lambda: all(member.ready for member in cluster.running()), "ready without the victim")
        cluster.start(VICTIM)
    await cluster.until(lambda: victim.ready or victim.process is None, "started")
    cluster.excused.clear()
    if victim.ready:
        return False
    directory = next((path for words, path in REMEDIES.items() if words in victim.ends[-1]), None)
    if directory is None:
        raise Violation(victim.ends[-1])
    victim.storage.remove_tree(directory)
    cluster.start(VICTIM)
    return True


async def _scrub(client: Client) -> bool:
    """Scrub all topics, and return whether they were sound."""
    names = [*TOPICS, *sorted(INTERNAL_TOPICS - {AUDIT_TOPIC})]
    results = await asyncio.gather(*map(client.admin.scrub_topic, names))
    return all(each.is_sound for partitions in results for each in partitions)


def _compare(before: dict[str, object], now: dict[str, object], when: str) -> None:
    if changed := [what for what in before | now if now.get(what) != before.get(what)]:
        example = f"{now.get(changed[0])} for {before.get(changed[0])}"
        raise Violation(f"{when}, consumers read something else: {changed}: {example}")


def _last_values(records: list[ReadRecord]) -> dict[str, object]:
    last = {repr(key): value for _, key, value, _ in records}
    return {key: value for key, value in last.items() if value is not None}


async def _check_end(cluster: SimulatedCluster) -> None:
    await until_whole(cluster)
    check_equal_logs(cluster)
    managers = [parts_of(cluster, host).manager for host in cluster.hosts]
    for topic in TOPICS:
        logs = [each.log for manager in managers for each in manager.replicas.values() if each.name.topic == topic]
        if len({(log.log_start_offset, log.log_end_offset) for log in logs}) != 1:
            raise Violation(f"the replicas of {topic} have other starts or ends")
    if lost := [host for host in ("b1", "b2") if parts_of(cluster, host).logs.quarantined]:
        raise Violation(f"intact logs of {lost} were taken for damaged")
    if cluster.violations:
        raise Violation(cluster.violations[0])
