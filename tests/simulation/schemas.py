"""Programs register, read and delete schemas while nodes die and are cut off. ``RegistryChecker`` has the promises.

python -m tests.simulation.schemas --seeds 0:20 [--plant NAME] [--trace FILE]
"""

import argparse
import asyncio
import contextlib
import json
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from ottla.client.administration.schemas import SchemaRefused, ask_registry
from ottla.client.client import Client, connect
from ottla.client.errors import OttlaError

from .nemesis import Nemesis
from .planted.schemas import SCHEMAS
from .story import InvalidRun
from .world import CLIENT, Outcome, SimulatedCluster, Violation, ignore_logs, seeded, simulate

SUBJECTS = 3
SHARED = 8
"""Schemas that all programs register, so that the same one comes from two nodes at once."""
STEPS = "steps"
FINISH_S = 90.0


def text_of(name: str) -> str:
    return json.dumps({"type": "enum", "name": name, "symbols": ["A"]})


def name_in(schema: str) -> str:
    return str(json.loads(schema)["name"])


@dataclass
class RegistryChecker:
    """The registry's answers, which are promises.

    An id never means another schema. A version that was acknowledged stays, and one that was deleted is gone. The
    newest version of a subject is never older than one that was already seen.
    """

    meanings: dict[int, str] = field(default_factory=dict)
    stored: dict[tuple[str, int], str] = field(default_factory=dict)
    step: int = 0
    deleted: int = 0
    read: int = 0

    def means(self, schema_id: int, name: str) -> None:
        known = self.meanings.setdefault(schema_id, name)
        if known != name:
            raise Violation(f"the id {schema_id} meant {known} and now means {name}")

    def newest(self, version: int, seen_before: int) -> None:
        if version < seen_before:
            raise Violation(f"version {version} was the newest after version {seen_before} had been seen")
        self.step = max(self.step, version)


class Program:
    """Uses one node until that fails, and then others."""

    def __init__(self, client: Client, checker: RegistryChecker, rng: Random, number: int) -> None:
        self._client = client
        self._checker = checker
        self._rng = rng
        self._number = number

    async def try_once(self, method: str, *path: str, **more: Any) -> Any:
        """Return the answer, or None if the outcome is unknown."""
        try:
            return await ask_registry(self._client.cluster, method, *path, **more)
        except SchemaRefused as refused:
            if refused.status >= 500:
                return None
            raise
        except OttlaError:
            return None

    async def surely(self, method: str, *path: str, **more: Any) -> Any:
        while (response := await self.try_once(method, *path, **more)) is None:
            await asyncio.sleep(0.2)
        return response

    async def register(self, subject: str, name: str) -> int:
        """Register a schema, however often that needs to be repeated. Returns its version."""
        found = await self.surely("POST", "subjects", subject, "versions", body={"schema": text_of(name)})
        self._checker.means(found["id"], name)
        return int(found["version"])

    async def run(self, stopping: asyncio.Event) -> None:
        for turn in range(10_000):
            if stopping.is_set():
                return
            if self._number == 0:
                await self._take_a_step(turn + 1)
            await self._rng.choice((self._share, self._look_up, self._delete))()
            await asyncio.sleep(self._rng.random() * 0.2)

    async def watch(self, stopping: asyncio.Event) -> None:
        """Only read, so that no answer of a node that was cut off is missed."""
        while not stopping.is_set():
            await self._read_newest()
            await asyncio.sleep(0.05)

    async def _take_a_step(self, number: int) -> None:
        version = await self.register(STEPS, f"Step{number}")
        if version != number:
            raise Violation(f"step {number} has version {version}")
        self._checker.newest(version, 0)

    async def _read_newest(self) -> None:
        before = self._checker.step
        if before:
            found = await self.try_once("GET", "subjects", STEPS, "versions", "latest")
            if found is not None:
                self._checker.read += 1
                self._checker.newest(found["version"], before)
                self._checker.means(found["id"], name_in(found["schema"]))

    async def _share(self) -> None:
        subject, name = f"shared-{self._rng.randrange(SUBJECTS)}", f"Shared{self._rng.randrange(SHARED)}"
        self._checker.stored[subject, await self.register(subject, name)] = name

    async def _look_up(self) -> None:
        if self._checker.meanings:
            number = self._rng.choice(list(self._checker.meanings))
            try:
                found = await self.try_once("GET", "schemas", "ids", str(number))
            except SchemaRefused:  # it was deleted for good
                return
            if found is not None:
                self._checker.means(number, name_in(found["schema"]))

    async def _delete(self) -> None:
        """Register something new and delete it for good, which takes the highest id away."""
        subject = f"short-{self._number}-{self._checker.deleted}"
        version = str(await self.register(subject, f"Short{self._number}At{self._checker.deleted}"))
        for query in ({}, {"permanent": "true"}):
            with contextlib.suppress(SchemaRefused):  # an attempt without an answer has done it
                await self.surely("DELETE", "subjects", subject, "versions", version, query=query)
        self._checker.deleted += 1
        if subject in await self.surely("GET", "subjects", query={"deleted": "true"}):
            raise Violation(f"{subject} was deleted for good and is there")

    async def check(self) -> None:
        """Compare the registry with the checker, when all nodes are well."""
        for (subject, version), name in self._checker.stored.items():
            found = await self.surely("GET", "subjects", subject, "versions", str(version))
            if name_in(found["schema"]) != name:
                raise Violation(f"version {version} of {subject} was {name} and is {found['schema']}")
        versions = await self.surely("GET", "subjects", STEPS, "versions")
        if versions != list(range(1, len(versions) + 1)) or len(versions) < self._checker.step:
            raise Violation(f"{self._checker.step} steps were acknowledged, and there are {versions}")


async def _story(cluster: SimulatedCluster, virtual_s: float, only: Collection[str]) -> str:
    cluster.start_all()
    await cluster.until_ready()
    checker, stopping = RegistryChecker(), asyncio.Event()

    async def live(number: int, *, watches: bool) -> None:
        async with connect([cluster.servers[number]]) as client:
            program = Program(client, checker, seeded(cluster.seed, f"program {number} {watches}"), number)
            if watches:
                return await program.watch(stopping)
            await program.run(stopping)

    async def allow_any_change() -> None:
        async with connect(cluster.servers) as client:
            program = Program(client, checker, seeded(cluster.seed, "settings"), 0)
            await program.surely("PUT", "config", body={"compatibility": "NONE"})

    async def check() -> None:
        async with connect(cluster.servers) as client:
            await Program(client, checker, seeded(cluster.seed, "check"), 0).check()

    await cluster.loop.spawn(CLIENT, allow_any_change())
    parts = [(number, watches) for number in range(3) for watches in (False, True)]
    programs = [cluster.loop.spawn(CLIENT, live(number, watches=watches)) for number, watches in parts]
    await asyncio.sleep(1)
    await Nemesis(cluster, only).run_for(virtual_s)
    cluster.mend()
    await cluster.until_whole("whole again")
    stopping.set()
    await asyncio.wait_for(asyncio.gather(*programs), FINISH_S)
    await asyncio.wait_for(cluster.loop.spawn(CLIENT, check()), FINISH_S)
    summary = f"{checker.step} steps, {len(checker.meanings)} ids, {checker.deleted} deleted, {checker.read} read"
    if checker.step < 5 or not checker.deleted or not checker.read or not cluster.faults:
        raise InvalidRun(summary)
    return summary


def run_seed(seed: int, virtual_s: float = 20.0, plant: str | None = None, only: Collection[str] = ()) -> Outcome:
    """Run one seed, with a planted bug if one is named, and with all kinds of fault unless some are named."""
    with SCHEMAS[plant].plant() if plant else contextlib.nullcontext():
        return simulate(seed, lambda cluster: _story(cluster, virtual_s, only))


def main() -> int:
    """Return the number of seeds that failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="0:10", help="one seed, or FIRST:END")
    parser.add_argument("--time", type=float, default=20.0, help="virtual seconds of faults")
    parser.add_argument("--plant", choices=sorted(SCHEMAS), help="with this bug")
    parser.add_argument("--only", default=[], type=lambda text: text.split(","), help="kinds of fault, by comma")
    parser.add_argument("--trace", type=Path, help="where to write the last run's lines")
    arguments = parser.parse_args()
    ignore_logs()
    first, _, last = arguments.seeds.partition(":")
    failed = 0
    for seed in range(int(first), int(last) if last else int(first) + 1):
        outcome = run_seed(seed, arguments.time, arguments.plant, arguments.only)
        failed += outcome.error is not None
        print(f"{'ok  ' if outcome.error is None else 'FAIL'} {seed}: {outcome.error or outcome.result!r}", flush=True)
        if arguments.trace is not None:
            outcome.loop.trace.write(arguments.trace)
    return min(failed, 100)


if __name__ == "__main__":
    raise SystemExit(main())
