"""One run of the operator: a loaded cluster, one or two procedures, one mistake, and the checks.

Only the checks and the choice of victims read the memory of nodes. To keep a run short, some waits are shorter than in
the product, and heartbeats are rarer.
"""

import asyncio
import contextlib
import io
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from unittest import mock

import aiohttp

from ottla.broker import node
from ottla.broker.server.components import Components
from ottla.client.client import Client, connect
from ottla.raft.controller import balance_manager, log_elections

from .. import balancing
from ..age import pass_time
from ..invariants import Invariants, check_equal_logs, transactions_ended
from ..world import CLIENT, Member, Outcome, SimulatedCluster, Violation, seeded, simulate
from . import mistakes, procedures
from .signals import SECOND_CLUSTER, SIGNAL_S, Terminal
from .workload import SINGLE, TABLE, Records, Workload

PROCEDURES = ("restart", "replace_disks", "drain", "decommission", "recover", "upgrade")
MISTAKES = ("mount", "founder_mount", "snapshot", "oldest_segment", "txn_index", "any_file", "week")
SCENES = (*PROCEDURES, *MISTAKES)
DESTRUCTIVE = {"replace_disks", "recover", "snapshot", "any_file"}
"""These scenes lose what only one disk has, so their runs have no topic with single replicas."""

SETTINGS = balancing.SETTINGS | {
    "log_cleaner_backoff_ms": 1_000,
    "replica_fetch_max_bytes": 2_000,  # a response may exceed a throttle
    "transaction_state_log_num_partitions": 1,
}
THROTTLES = {f"{side}.replication.throttled.rate": 10_000 for side in ("leader", "follower")}
CHECK_EVERY_S = 0.5
ELECTION_WAIT_S = 6.0
FOUNDING_DELAY_S = 3.0
"""Longer than in the product, since elections take longer here and a process starts in no time."""
SECOND_CLUSTER_S = 6.0
"""An empty founder may serve as a second cluster for this long, until the members of the real one reach it."""
ROLE_CHANGES = ("this node gets the quorum's log, and may become a voter", "this node is an observer of the quorum now")
ROLE_CHANGES_MAX = 2
"""After one node starts or stops, each process may leave the quorum and return, or the other way round."""


@dataclass(frozen=True)
class Plan:
    """What a seed does. A cluster that is ``grown`` begins as one node, which has no --join."""

    scenes: tuple[str, ...]
    nodes: int
    is_grown: bool
    is_throttled: bool
    has_snapshots: bool  # of the metadata

    @classmethod
    def of(cls, seed: int, scenes: Sequence[str] = (), nodes: int | None = None) -> "Plan":
        rng = seeded(seed, "plan")
        drawn = [*rng.sample(PROCEDURES, rng.choice((1, 1, 1, 1, 2))), rng.choice(MISTAKES)]
        rng.shuffle(drawn)
        # The protections of level 4 begin with the upgrade, and the founder may be decommissioned.
        scenes = scenes or sorted(drawn, key=lambda scene: (scene != "upgrade", scene != "founder_mount"))
        size = rng.choice((3, 3, 4, 4) if "recover" in scenes else (3, 3, 3, 3, 3, 4, 4, 4, 4, 5))
        is_grown = rng.random() < 0.25 or "founder_mount" in scenes
        return cls(tuple(scenes), nodes or size, is_grown, rng.random() < 0.75, rng.random() < 0.3)


class _OneQuorum(Invariants):
    """The invariants among the nodes that follow one generation of one cluster's quorum."""

    def __init__(self, cluster: SimulatedCluster, name: tuple[object, int]) -> None:
        super().__init__(cluster)
        self._name = name

    def _nodes(self) -> Iterator[tuple[str, Components]]:
        return (each for each in super()._nodes() if _quorum_of(each[1]) == self._name)


def _quorum_of(parts: Components) -> tuple[object, int]:
    return parts.machine.image.cluster_id, parts.generation.number


def _parts(member: Member) -> Components | None:
    return None if member.node is None else member.node.components


class Run:
    """One seed. Its result counts the scenes, and the writes by outcome."""

    def __init__(self, cluster: SimulatedCluster, plan: Plan) -> None:
        self.cluster = cluster
        self.plan = plan
        self.rng = seeded(cluster.seed, "operator")
        self._old_hosts = {f"b{n + 1}" for n in range(plan.nodes)} if "upgrade" in plan.scenes else set()
        self._quorums: dict[tuple[object, int], _OneQuorum] = {}
        self._foreign_since_s: dict[str | None, float] = {}  # by process
        self._role_changes: Counter[str] = Counter()  # by process, since a node last started or stopped

    async def run(self) -> Counter[str]:
        cluster, plan = self.cluster, self.plan
        cluster.loop.every(CHECK_EVERY_S, self._check)
        release = procedures.previous_release_on(self._old_hosts) if self._old_hosts else contextlib.nullcontext()
        async with aiohttp.ClientSession() as session:
            self.terminal = terminal = Terminal(cluster, session, self.rng)
            with release, self._counting_role_changes():
                await self._found()
                async with connect(cluster.servers) as client:
                    self.workload = workload = Workload(client, seeded(cluster.seed, "workload"))
                    await self._load()
                    await asyncio.sleep(self.rng.uniform(0, 2))
                    await pass_time(cluster)
                    for scene in plan.scenes:
                        terminal.say("scene", scene)
                        await self._play(scene)
                    await workload.stop()
                    await self._check_the_end()
        return workload.counts() + Counter(plan.scenes)

    async def _found(self) -> None:
        if self.plan.is_grown:
            self.terminal.members[0].settings["join"] = None
        for member in self.terminal.members:
            self.terminal.start(member)
        for member in self.terminal.members:
            await self.terminal.settled(member)
        await self.terminal.config_set(mistakes.TIMERS | (THROTTLES if self.plan.is_throttled else {}))

    async def _load(self) -> None:
        await self.workload.start(replication=1 if self.plan.is_grown else 3)
        if self.plan.is_grown:
            await procedures.grow(self.terminal, self.plan.nodes)
            image = max((_parts(each).machine.image for each in self.terminal.members), key=lambda each: each.index)
            if len(image.topics["__transaction_state"].partitions[0].isr) == 1:
                raise Violation("the grown cluster is settled, and only its founder has the state of transactions")
            await procedures.replicate(self.terminal, self.workload.topics)
        if DESTRUCTIVE.isdisjoint(self.plan.scenes):
            await self.workload.add_single_replicas()

    async def _play(self, scene: str) -> None:
        terminal, rng = self.terminal, self.rng
        match scene:
            case "restart":
                await procedures.restart_in_turn(terminal, rng)
            case "replace_disks":
                await procedures.replace_disks_in_turn(terminal, rng)
            case "drain":
                await procedures.drain_in_turn(terminal, rng)
            case "decommission":
                await procedures.decommission(terminal, rng)
                if self._controller() is not None and len(self._voters()) < 3:
                    raise Violation("`node decommission` has ended, and the quorum tolerates no failure")
            case "upgrade":
                await procedures.upgrade(terminal, self._old_hosts)
            case "recover":  # only what the survivors have is promised, and each partition has three replicas
                await self._until_whole()
                await procedures.recover_quorum(terminal, rng, rng.sample(self._voters(), 2))
            case _:
                await self._make_mistake(scene)

    async def _make_mistake(self, scene: str) -> None:
        terminal, rng = self.terminal, self.rng
        member = terminal.members[0] if scene == "founder_mount" else rng.choice(terminal.members + self._voters())
        match scene:
            case "mount" | "founder_mount":
                await mistakes.forget_mount(terminal, rng, member)
            case "snapshot":
                await mistakes.restore_snapshot(terminal, rng, member)
            case "week":
                await mistakes.leave_off(terminal, member)
            case _:
                await mistakes.delete_file(terminal, rng, member, scene)
        if rng.random() < 0.5:  # otherwise the next scene begins at once
            async with self.workload.paused():
                await self._read_from(member)

    # --- checks ------------------------------------------------------------------------------------------------------

    def _check(self) -> None:
        now_s = self.cluster.loop.now
        self.cluster.violations = [each for each in self.cluster.violations if SECOND_CLUSTER not in each]
        for member in self.cluster.running():
            if (parts := _parts(member)) is None or (name := _quorum_of(parts))[0] is None:
                continue
            if name not in self._quorums:
                self._quorums[name] = _OneQuorum(self.cluster, name)
            is_foreign = member.ready and name[0] != next(iter(self._quorums))[0]
            if is_foreign and now_s - self._foreign_since_s.setdefault(member.process, now_s) > SECOND_CLUSTER_S:
                raise Violation(f"{member.process} serves as a second cluster")
        for invariants in self._quorums.values():
            invariants.check()
        for process, changes in self._role_changes.most_common(1):
            if changes > ROLE_CHANGES_MAX:
                raise Violation(f"{process} alternates between roles in the quorum")

    def _counting_role_changes(self) -> contextlib.AbstractContextManager[object]:
        trace = self.cluster.loop.trace
        note = trace.note

        def counting(who: str, *fields: object) -> None:
            if who == "*" and fields[0] in ("start", "exit", "kill"):
                self._role_changes.clear()
            elif len(fields) > 1 and fields[1] in ROLE_CHANGES:
                self._role_changes[who] += 1
            note(who, *fields)

        return mock.patch.object(trace, "note", counting)

    async def _check_the_end(self) -> None:
        """Check that consumers read the same from each node, and that all replicas are in sync and equal."""
        await self._until_whole()
        await self.workload.write_to_all_partitions()
        views = {member.host: await self._read_from(member) for member in self.terminal.members}
        if any(view != next(iter(views.values())) for view in views.values()):
            raise Violation(f"consumers read different records: { {host: len(view) for host, view in views.items()} }")
        await self._until_whole()
        check_equal_logs(self.cluster, except_for=TABLE)  # its aborted records are cleaned at different times
        self._check()

    async def _read_from(self, member: Member) -> Records:
        """Let a node lead wherever it is in sync, by draining the others, and check what a consumer reads."""
        await self.cluster.until(partial(transactions_ended, self.cluster), "without open transactions", SIGNAL_S)
        others = [number for host, number in (await self.terminal.node_ids()).items() if host != member.host]

        async def read(client: Client) -> Records:
            await asyncio.gather(*map(client.admin.drain_node, others))
            await client.admin.list_topics(current=True)
            records = await self.workload.read_and_check(client)
            await asyncio.gather(*map(client.admin.undrain_node, others))
            return records

        return await self.terminal.command(f"consume from {member.host}", read)

    def _controller(self) -> Components | None:
        running = filter(None, map(_parts, self.cluster.running()))
        return next((parts for parts in running if parts.quorum.is_active), None)

    def _voters(self) -> list[Member]:
        controller = self._controller()
        voters = () if controller is None else controller.quorum.voters
        return [each for each in self.terminal.members if (parts := _parts(each)) and parts.node_id in voters]

    async def _until_whole(self) -> None:
        await self.cluster.until(self._is_whole, "whole", SIGNAL_S)

    def _is_whole(self) -> bool:
        """Return whether all voters run, at least three, and all replicas are in sync on running nodes."""
        controller = self._controller()
        if controller is None or not self.cluster.in_sync():
            return False
        live = {parts.node_id for parts in map(_parts, self.terminal.members)}
        return len(self._voters()) == len(controller.quorum.voters) >= 3 and all(
            len(state.replicas) == len(live.intersection(state.isr)) == (1 if topic.name == SINGLE else 3)
            for topic in controller.machine.image.topics.values()
            for state in topic.partitions
        )


def run_plan(seed: int, plan: Plan) -> Outcome:
    """Run one seed. The outcome contains any error."""

    async def story(cluster: SimulatedCluster) -> Counter[str]:
        return await cluster.loop.spawn(CLIENT, Run(cluster, plan).run())

    snapshots = {"raft_snapshot_entries": 40, "raft_log_entries_kept": 5} if plan.has_snapshots else {}
    with (
        mock.patch.object(balance_manager, "STABLE_S", balancing.STABLE_S),
        mock.patch.object(log_elections, "WAIT_S", ELECTION_WAIT_S),
        mock.patch.object(node, "FOUNDING_DELAY_S", FOUNDING_DELAY_S),
        contextlib.redirect_stderr(io.StringIO()),  # the commands talk there
    ):
        founders, observers = (1, 0) if plan.is_grown else (3, plan.nodes - 3)
        return simulate(seed, story, brokers=founders, observers=observers, settings=SETTINGS | snapshots, secured=True)
