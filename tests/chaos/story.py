"""One simulated run: a cluster forms, gets load and the faults of its schedule, is mended, and is read."""

import asyncio
import contextlib
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest import mock

import msgspec

from ottla.log.cleaning import digests, key_map
from tests.simulation.age import aging, pass_time
from tests.simulation.invariants import (
    Invariants,
    check_equal_logs,
    check_no_strays,
    check_producers,
    transactions_ended,
)
from tests.simulation.planted import PLANTED
from tests.simulation.small_key_indexes import small_key_indexes
from tests.simulation.world import Outcome, SimulatedCluster, simulate

from . import tiering
from .checkers.verdict import INVALID, RunFacts, Verdict
from .failpoints import armed, names
from .faults.kinds import KINDS, ROT_KINDS
from .faults.nemesis import Nemesis
from .faults.plan import Act, plan
from .faults.player import Player
from .history import Fault, History
from .judge import HEAL, judge_run
from .sim import SimulatedArena, SimulatedStage
from .stage import acknowledge_without_syncs
from .workloads import WORKLOADS

CHECK_EVERY_S = 0.05
CALM_S = 6.0
"""The time between the last mending and the end of the load, in which records are acknowledged again."""
ENDS_ONLY = ("unseen", "slow-unseen", "slow-recovery", "slow-settle", "unhandled", "uncommitted")
"""Findings that are only possible in a run that came to its end."""
SCRUB_MS = 2000
"""The scrubber's interval in runs with damaged disks. In others it would only make the traces longer."""
TRANSACTIONS_S_MAX = 20.0
"""This is longer than the timeout of any workload's transactions."""
SETTLE_S = 1.5
"""A follower learns of the last high watermark with its next fetch."""


class Config(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a run. Together with a seed they determine it."""

    workload: str = "queue"
    nemeses: tuple[str, ...] = tuple(KINDS)
    seconds: float = 60.0
    rate: float = 20.0
    clients: int = 5
    nodes: int = 3
    observers: int = 0
    remote: bool = False  # topics are tiered, and the store has faults (tiering.py)
    age: str | None = None  # one of AGES
    flush: str = "ack"  # the default, or "os"
    bug: str | None = None
    punctual: bool = True  # see Player.play
    settings: dict[str, int] = {}  # of the nodes, beside the defaults


class Lived(msgspec.Struct):
    """The result of a run. ``acts`` is the schedule that was played."""

    seed: int
    config: Config
    acts: list[Act]
    history: History
    verdict: Verdict
    effects: dict[str, int]
    passed: dict[str, int]  # failpoints
    died_at: dict[str, int]  # failpoints
    digest: str
    virtual_s: float
    steps: int
    trace: Any
    remote_reads: int = 0  # blocks of records that were read from the store


def run_seed(seed: int, config: Config, acts: Sequence[Act] | None = None) -> Lived:
    """Run one seed, with ``acts`` in place of the seed's own schedule if they are given."""
    schedule = list(plan(seed, config.seconds, config.nemeses) if acts is None else acts)
    story = _Story(config, schedule, punctual=config.punctual and acts is None)
    planted = PLANTED[config.bug]() if config.bug else None
    if planted is not None:
        planted.__enter__()
    try:
        with (
            TemporaryDirectory() as directory,
            armed(story.hit),
            aging(config.age),
            small_key_indexes(),
            # A workload's buffer for ten keys of compaction would hold one key of a scrub. Scrubs would then last
            # longer than SCRUB_MS, and hold compaction all the time.
            mock.patch.object(digests, "BYTES_PER_KEY", key_map.BYTES_PER_KEY),
            tiering.scaled_down() if config.remote else contextlib.nullcontext(),
        ):
            outcome = simulate(
                seed,
                lambda cluster: story.live(cluster, Path(directory)),
                brokers=config.nodes,
                settings=_settings(config),
                observers=config.observers,
                kafka=getattr(WORKLOADS[config.workload], "serves_kafka", False),
                secured=getattr(WORKLOADS[config.workload], "secured", False),
                remote=config.remote,
            )
    finally:
        if planted is not None:
            planted.__exit__(None, None, None)
    return story.judged(outcome)


def _settings(config: Config) -> dict[str, object]:
    """Return the nodes' settings.

    Leaders return by themselves only if operators move partitions; else scenes would end.
    """
    rots = {"log_scrub_interval_ms": SCRUB_MS} if ROT_KINDS.keys() & set(config.nemeses) else {}
    own = (tiering.SETTINGS if config.remote else {}) | getattr(WORKLOADS[config.workload], "settings", {})
    jumps = {"clock_jump_grace_ms": 1000} if "clock" in config.nemeses else {}  # the checkers expect deletions
    return {"auto_leader_rebalance_enable": "member" in config.nemeses, **rots, **jumps, **own, **config.settings}


class _Story:
    def __init__(self, config: Config, acts: Sequence[Act], *, punctual: bool) -> None:
        self._config = config
        self._acts = acts
        self._punctual = punctual
        self._played: Sequence[Act] = []
        self._arena: SimulatedArena | None = None
        self._stage: SimulatedStage | None = None
        self._tiering: tiering.Tiering | None = None

    def hit(self, place: str) -> None:
        if self._arena is not None:
            self._arena.hit(place)

    async def live(self, cluster: SimulatedCluster, directory: Path) -> None:
        config = self._config
        stage = self._stage = SimulatedStage(cluster, rate=config.rate, clients=config.clients, directory=directory)
        arena = self._arena = SimulatedArena(cluster, stage)
        workload = WORKLOADS[config.workload](stage)
        stage.counts_days = getattr(workload, "counts_days", False)
        player = Player(Nemesis(arena, names(), durable=config.flush == "ack"), stage.history.faults.append)
        tiered = self._tiering = tiering.Tiering(cluster) if config.remote else None
        invariants = [Invariants(cluster), *([] if tiered is None else [tiered.invariants])]
        every_s = getattr(workload, "check_every_s", CHECK_EVERY_S)
        cluster.loop.every(every_s, lambda: [each.check() for each in invariants])
        cluster.start_all()
        await cluster.until_ready()
        if config.flush == "os":
            await stage.spawn(acknowledge_without_syncs(stage))
        if tiered is not None:
            await tiered.begin(calm=not self._acts)
        await workload.start()
        await asyncio.sleep(1)
        self._played = player.played
        await self._play(player, cluster)
        if tiered is not None:
            tiered.heal()
        if self._acts:
            stage.history.faults.append(Fault(stage.history_ns(), HEAL, "end"))
        await asyncio.sleep(max(CALM_S, config.seconds + 1 - stage.now_s() if not self._acts else 0))
        await workload.stop()
        await cluster.until_whole("whole again")
        stage.history.note(final_reads=True)
        await workload.verify()
        await cluster.until(cluster.in_sync, "whole at the end")
        await cluster.until(lambda: transactions_ended(cluster), "without open transactions", TRANSACTIONS_S_MAX)
        await asyncio.sleep(SETTLE_S)
        check_equal_logs(cluster)
        check_producers(cluster)
        if getattr(workload, "leaves_no_files", False):
            check_no_strays(cluster)
        if tiered is not None:
            await tiered.invariants.check_at_rest()

    async def _play(self, player: Player, cluster: SimulatedCluster) -> None:
        acts, seconds, from_s = self._acts, self._config.seconds, 0.0
        if self._config.age is not None:
            from_s = seconds / 2
            await player.play([act for act in acts if act.at_s < from_s], from_s, punctual=self._punctual)
            await pass_time(cluster, *self._stage.standbys)
            if cluster.loop.passed_s and self._config.workload == "group":
                self._stage.history.note(days_ns=int(cluster.loop.passed_at_s * 1e9))
        await player.play([act for act in acts if act.at_s >= from_s], seconds, punctual=self._punctual, from_s=from_s)

    def judged(self, outcome: Outcome) -> Lived:
        assert self._stage is not None
        assert self._arena is not None
        history, arena = self._stage.history, self._arena
        known = RunFacts(
            workload=self._config.workload,
            backend="sim",
            seed=outcome.seed,
            trace_hash=outcome.digest,
            config=msgspec.json.decode(msgspec.json.encode(self._config)),
        )
        verdict = judge_run(history.ops, history.faults, known)
        if outcome.error is not None:  # the run ended there, so that later events are no evidence
            seen = [kind for kind in verdict.bad_error_types if kind not in ENDS_ONLY]
            verdict.valid = False
            verdict.bad_error_types = [f"{type(outcome.error).__name__}: {outcome.error}"[:500], *seen]
        effects, remote_reads = dict(arena.effects), 0
        if self._tiering is not None:
            effects |= {f"store-{fault}": count for fault, count in self._tiering.store.injected.items()}
            remote_reads = self._tiering.store.record_reads
            if verdict.valid is True and not remote_reads:
                verdict.valid, verdict.invalid_because = INVALID, ["no record was read from the store"]
        return Lived(
            outcome.seed,
            self._config,
            list(self._played),
            history,
            verdict,
            effects,
            dict(arena.passed),
            dict(arena.died_at),
            outcome.digest,
            outcome.virtual_s,
            outcome.steps,
            outcome.loop.trace,
            remote_reads,
        )
