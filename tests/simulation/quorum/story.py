"""The story of one seed: voters start, clients send requests, faults come and go, and the end is without faults."""

import asyncio
import time
from collections import Counter
from dataclasses import dataclass, field

from .changing import HOSTS, ChangingWorld
from .clients import CLIENTS, Clients
from .nemesis import Nemesis
from .recovering import lose_majority
from .scenes import ChangingNemesis
from .simulate import simulate
from .world import QuorumWorld

PEACE_S = 8.0
ANSWERED_PER_S_MIN = 0.5
LOSSES_EVERY = 4
"""In every fourth run with changing voters, a majority of them is lost."""


class InvalidRun(Exception):
    """Too little happened in the run for a verdict."""


@dataclass(frozen=True)
class Verdict:
    """The result of one seed, small enough to send between processes. ``error`` is None if all promises were kept."""

    seed: int
    digest: str
    virtual_s: float
    cpu_s: float
    error: str | None
    invalid: bool
    acknowledged: int = 0
    resumed_s: float = 0.0  # from the last mending until every client had an answer
    faults: Counter[str] = field(default_factory=Counter)
    mechanisms: Counter[str] = field(default_factory=Counter)
    outcomes: Counter[str] = field(default_factory=Counter)
    lines: str = ""  # the trace, where it was asked for or the run failed


def size_of(seed: int) -> int:
    """Return the number of voters of a seed."""
    return 5 if seed % 10 == 4 else 3


def run_seed(seed: int, virtual_s: float = 60.0, *, trace: bool = False, changing: bool = False) -> Verdict:
    """Run a seed, perhaps with voters that change. The verdict contains any error."""
    clients: list[Clients] = []
    resumed: list[float] = []

    async def story(world: QuorumWorld) -> None:
        clients.append(Clients(world))
        try:
            resumed.append(await _story(world, clients[0], virtual_s))
        finally:
            clients[0].let_go()

    began = time.process_time()
    if changing:
        outcome, world = simulate(seed, story, HOSTS, ChangingWorld)
    else:
        outcome, world = simulate(seed, story, size_of(seed))
    error = outcome.error
    text = None if error is None else f"{type(error).__name__}: {error}"
    return Verdict(
        seed=seed,
        digest=outcome.digest,
        virtual_s=outcome.virtual_s,
        cpu_s=time.process_time() - began,
        error=text,
        invalid=isinstance(error, InvalidRun),
        acknowledged=sum(clients[0].answered.values()),
        resumed_s=sum(resumed),
        faults=world.effects,
        mechanisms=world.checker.counts,
        outcomes=clients[0].outcomes,
        lines=outcome.loop.trace.tail(20_000) if trace else outcome.loop.trace.tail(60) if text else "",
    )


async def _story(world: QuorumWorld, clients: Clients, virtual_s: float) -> float:
    nemesis = ChangingNemesis(world) if isinstance(world, ChangingWorld) else Nemesis(world)
    world.start_all()
    world.begin()
    clients.start()
    if isinstance(world, ChangingWorld) and world.seed % LOSSES_EVERY == 0:
        await nemesis.run((virtual_s - PEACE_S) / 3)
        world.mend()
        await lose_majority(world, clients)
    await nemesis.run(virtual_s - PEACE_S)
    world.mend()
    world.calm_down()
    mended_at, before = world.loop.now, clients.answered.copy()
    await world.until(
        lambda: all(clients.answered[n] > before[n] for n in range(CLIENTS)),
        "answering everybody again",
        world.resuming_s,
    )
    resumed_s = world.loop.now - mended_at
    world.start_all()  # for a host that a fault hit during the mending
    # Voters that change need their time to converge instead.
    if not isinstance(world, ChangingWorld) or _has_few_answers(clients, virtual_s):
        await asyncio.sleep(max(0.0, virtual_s - 1 - world.loop.now))
    await clients.finish()
    await world.until(world.converged, "converged", world.converging_s)
    _check_end(world, clients, virtual_s)
    return resumed_s


def _has_few_answers(clients: Clients, virtual_s: float) -> bool:
    return sum(clients.answered.values()) < ANSWERED_PER_S_MIN * virtual_s


def _check_end(world: QuorumWorld, clients: Clients, virtual_s: float) -> None:
    for index in world.checker.effects.values():  # an effect is on every voter, because their states are equal
        if world.checker.committed_last < index:
            world.checker.breaks(f"entry {index} had an effect and is not committed")
    if _has_few_answers(clients, virtual_s) or not +world.effects:
        raise InvalidRun(f"{sum(clients.answered.values())} answers, faults {dict(world.effects)}")
