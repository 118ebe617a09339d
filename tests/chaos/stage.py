"""The surroundings of a workload: the cluster, the clock, and the history."""

import asyncio
from collections.abc import Coroutine
from pathlib import Path
from random import Random
from typing import Any, Protocol

from ottla.client import connect

from .group.messages import Order
from .group.runners import Hand, Hear
from .history import History


class Stage(Protocol):
    """One run, simulated or real. ``spawn`` runs client code; ``now_s`` is the time of the history."""

    servers: list[str]
    kafka_servers: list[tuple[str, int]]  # none where nodes do not serve Kafka clients
    seed: int
    rate: float  # operations per second, of all clients together
    clients: int
    history: History
    has_threads: bool  # in the simulation, a call in an executor cannot wait for the event loop
    directory: Path | None  # the disk of the programs, which only real processes lose with their power

    def spawn(self, work: Coroutine[Any, Any, Any]) -> "asyncio.Task[Any]": ...

    def now_s(self) -> float: ...

    async def hire(self, order: Order, hear: Hear) -> Hand:
        """Start a member of a group in a process of its own."""
        ...

    async def start_standby(self) -> list[str]:
        """Start a second cluster of one node on a machine of the programs, and return its address."""
        ...

    @property
    def members_max(self) -> int:
        """The largest number of members at a time."""
        ...


class Workload(Protocol):
    """Call ``start`` when the cluster is ready, ``stop`` after all was mended, and then ``verify``, which reads."""

    name: str
    expected_f: tuple[str, ...]  # operations of which some must succeed
    facts: dict[str, object]  # fields of RunFacts, which are not in a history
    # Some workloads also have: ``settings``, numbers of the nodes' settings;
    # ``serves_kafka``, whether the nodes serve Kafka clients; ``kinds``, faults of its own; ``check_every_s``,
    # how often invariants are checked; and ``read_s_max``, how long a real run may ``verify``.

    async def start(self) -> None: ...

    async def stop(self) -> None: ...

    async def verify(self) -> None: ...


async def acknowledge_without_syncs(stage: Stage) -> None:
    """Make ``flush=os`` the cluster's default."""
    async with connect(stage.servers) as client:
        await client.admin.alter_broker_config(None, {"log.flush": "os"})


def rng(stage: Stage, purpose: str) -> Random:
    """Return a generator of its own for each purpose, so that one more number here changes nothing there."""
    return Random(f"{purpose} {stage.seed}")
