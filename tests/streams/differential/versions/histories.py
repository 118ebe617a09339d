"""A random history of deploys and commands, by an operator who reads ``plan`` before each start."""

import asyncio
import re
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

from ottla.client import Client, OttlaError, connect
from ottla.streams import App
from ottla.streams.tools.checks import REFUSALS
from ottla.streams.tools.plan import plan
from ottla.streams.tools.rebuild import rebuild
from ottla.streams.tools.reset import reset
from tests.simulation.world import CLIENT, SimulatedCluster, simulate

from .applications import NAME, Builder
from .definitions import FOREVER, NEVER
from .deployment import Deployment
from .feed import Feed
from .model import IDLE_MS, Model, operators_of, stores_of
from .plans import check_plan
from .programs import TOPICS, TOTALS_MS, Developer, Pipeline, Release

SETTINGS = {"num_partitions": 1, "offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}
Script = Callable[["History"], Awaitable[None]]


class History:
    """Raises AssertionError at the first difference from the model. ``log`` has what the operator has done."""

    def __init__(self, seed: int, directory: Path, script: Script) -> None:
        self._seed, self._directory, self._script = seed, directory, script
        self._rng = rng = Random(f"history {seed}")
        self._developer = Developer(Random(f"releases {seed}"))
        self._disorder_ms, self._is_live = rng.choice((0, 0, 1_500)), rng.random() < 0.25
        counts = (1, 2) if self._is_live else (1, 2, 2, 2, 3)  # idle live tasks commit each second, which is costly
        self._partitions, self._workers = rng.choice(counts), rng.choice(counts)
        self._options = rng.choice(({}, {}, {}, {"store": "memory"}, {"standbys": 1}))
        self._options |= {"idle": "10s"} if self._is_live else {"wall_clock": False}
        self._running: list[int] = []  # the releases since the last stop
        self.model = Model(self._partitions, self._disorder_ms)
        self.log = [
            f"{self._partitions} partitions, {self._workers} workers, disorder {self._disorder_ms} ms, "
            f"{'live' if self._is_live else 'old'} input, {self._options}"
        ]

    async def run(self, cluster: SimulatedCluster) -> None:
        self._loop = cluster.loop
        self._loop.network.loss = 0
        cluster.start_all()
        await cluster.until_ready()
        await self._loop.spawn(CLIENT, self._operate(cluster))

    async def _operate(self, cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client, client.producer(key=str, value=dict, linger_ms=0) as producer:
            self._client: Client = client
            self._deployment = Deployment(cluster, client, self._directory, self._workers)
            rng = Random(f"input {self._seed}")
            self._feed = Feed(rng, producer, self.model.inputs, self._disorder_ms, self._is_live)
            for topic in TOPICS:
                await client.admin.create_topic(topic, partitions=self._partitions)
            await self._feed.to_each_partition(self._partitions)
            await self._script(self)
            await self._finish()

    async def at_random(self) -> None:
        await self.deploy(self._next_release())
        procedures = (*[self._deploy_next] * 5, *[self._roll] * 3, self._reset, self._reset, self._seek)
        for _ in range(self._rng.randint(2, 5)):
            await self._rng.choice(procedures)()

    def _note(self, text: str) -> None:
        self.log.append(f"{self._loop.now:6.1f} s, after record {len(self.model.inputs)}: {text}")
        self._loop.trace.note("operator", text)

    def _chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def _publish(self, release: Release) -> None:
        self._note(f"release {len(self.model.releases)}: {release}")
        self.model.releases.append(release)

    @property
    def _release(self) -> Release:
        return self.model.releases[-1]

    def _app(self, number: int | None = None) -> App:
        number = len(self.model.releases) - 1 if number is None else number
        return Builder(self.model.releases[number], number, self._disorder_ms, **self._options).app

    def _stateful(self) -> dict[str, Pipeline]:
        return {name: pipeline for name, pipeline in operators_of(self._release).items() if stores_of(name, pipeline)}

    # --- workers -----------------------------------------------------------------------------------------------------

    def _kills(self) -> bool:
        return self._chance(0.3)

    async def _start(self, *, rebuilds: bool = False) -> None:
        """Start the newest release, after a rebuild if ``plan`` demands one."""
        if self._chance(0.5):
            await self._feed.burst()
        rows = await self._plan()
        if is_refused := any(row.change in REFUSALS for row in rows):
            await self._expect_refusal("a worker", self._deployment.start(self._deployment.terminal, self._app()))
        if rebuilds or is_refused or (any(row.change == "incomplete" for row in rows) and self._chance(0.3)):
            await self._rebuild()
            rows = await self._plan()
            assert not [row for row in rows if row.change in (*REFUSALS, "incomplete")], f"after a rebuild: {rows}"
        elif any(row.change == "incomplete" for row in rows):
            await plan(self._client, self._app(), accepts=True)
        if self._chance(0.25):
            await self._delete_dropped(rows)
        self._note("start")
        self._running = [len(self.model.releases) - 1]
        for host in self._deployment.workers:
            self._deployment.start(host, self._app())
        await self._work()

    async def _work(self) -> None:
        await self._feed.burst()
        if self._kills() and self._chance(0.4):  # perhaps while a table catches up
            await asyncio.sleep(self._rng.uniform(0.3, 1.5))
            await self._restart(self._rng.choice(self._deployment.workers), kills=True)
        await self._deployment.until_read(self._release.topics)
        await self._feed.burst()
        if self._is_live and self._chance(0.3):
            self._note("pause, so that the clock closes windows")
            await asyncio.sleep(IDLE_MS / 1000 + self._rng.uniform(0, 6))

    async def _restart(self, host: Any, *, kills: bool) -> None:
        self._note(f"{'kill' if kills else 'stop'} and start {host.name}")
        await host.stop(kills=kills)
        is_rolling = len(self._running) > 1
        (self._deployment.start_accepting if is_rolling else self._deployment.start)(host, self._app())

    async def _stop(self, *, drains: bool, clock_watermark_ms: int = NEVER) -> None:
        deployment, kills = self._deployment, self._kills()
        if drains:
            await deployment.drain(self._app(self._running[-1]))
        elif self._chance(0.7):  # directly after the commit that writes to the repartition topics
            deployment.delay_workers(0.1)  # or their next commit may come before the stop
            await self._feed.burst()
            await deployment.until_read(self.model.releases[self._running[-1]].topics, interval_s=0.03)
        else:
            await asyncio.sleep(self._rng.choice((0, 0.05, 0.15, 0.3)))
        self._note(f"{'kill' if kills else 'stop'} all, {'drained' if drains else 'in flight'}")
        stopped_ms = await deployment.stop(kills=kills)
        deployment.delay_workers(0)
        offsets, outputs = await deployment.offsets(), await deployment.new_outputs()
        for output in outputs:
            self._loop.trace.note("output", *output)
        self.model.check_run(self._running, offsets, outputs, stopped_ms if self._is_live else None)
        if drains:
            self.model.check_drained(self.model.releases[self._running[-1]], clock_watermark_ms)
        self._running = []

    async def _finish(self) -> None:
        """Close all windows, with the clock or with later records."""
        pipelines = [each for each in self._release.pipelines if each.size_ms]
        open_ms = max((2 * each.size_ms + each.grace_ms + each.has_totals * TOTALS_MS for each in pipelines), default=0)
        self._feed.time_ms += 2 * open_ms + self._disorder_ms
        await self._feed.to_each_partition(self._partitions)
        if self._is_live and pipelines:
            await self._deployment.until_read(self._release.topics)
            await asyncio.sleep((open_ms + self._disorder_ms + IDLE_MS) / 1000 + 2)
        await self._stop(drains=True, clock_watermark_ms=FOREVER if self._is_live else NEVER)
        await self._plan()

    # --- procedures --------------------------------------------------------------------------------------------------

    async def deploy(self, release: Release, *, rebuilds: bool = False, drains: bool = False) -> None:
        """Stop all workers, and run another release."""
        self._publish(release)
        if self._running:
            if rebuilds and self._chance(0.2):
                await self._rebuild_beside_workers()
            await self._stop(drains=drains)
        await self._start(rebuilds=rebuilds)

    def _next_release(self, *, drains: bool = False) -> Release:
        """Choose one whose results the model can predict.

        It removes no ``repartition`` with records in flight. And no task reads a repartition topic that it feeds, since
        it does not merge that by time.
        """
        last = {pipeline.name: pipeline for release in self.model.releases for pipeline in release.pipelines}
        drained = self._release.pipelines if drains else ()
        kept = {name for name, pipeline in last.items() if pipeline.is_repartitioned and pipeline not in drained}
        while True:
            release = self._developer.next(self.model.releases) if self.model.releases else self._developer.first()
            keeps_topics = all(pipeline.is_repartitioned for pipeline in release.pipelines if pipeline.name in kept)
            if keeps_topics and not Builder(release, 0, 0).app.graph.cyclic:
                return release

    async def _deploy_next(self) -> None:
        drains = self._chance(0.4)
        await self.deploy(self._next_release(drains=drains), rebuilds=self._chance(0.6), drains=drains)

    async def _roll(self) -> None:
        self._publish(self._next_release())
        if any(row.change in REFUSALS for row in await plan(self._client, self._app())):
            await self._stop(drains=False)
            await self._start()
            return
        self._running.append(len(self.model.releases) - 1)
        for host in self._deployment.workers:
            await self._restart(host, kills=self._kills())
            self.model.rolled_ms[self._running[-2]] = self._feed.time_ms
            for _ in range(2):
                await asyncio.sleep(self._rng.uniform(0.1, 2))
                await self._feed.burst()
        await self._work()

    async def _reset(self) -> None:
        model, rng = self.model, self._rng
        await self._stop(drains=self._chance(0.4))
        if self._chance(0.3):
            self._publish(self._next_release())
        time_ms = rng.choice(list(model.inputs.values())).time_ms if self._chance(0.6) else None
        to = "earliest" if time_ms is None else f"@{datetime.fromtimestamp(time_ms / 1000, UTC).isoformat()}"
        inputs = (rng.choice(self._release.topics),) if self._chance(0.4) else ()
        chosen = set(inputs or self._release.topics)
        fed = {name: each for name, each in operators_of(self._release).items() if chosen.intersection(each.inputs)}
        self._note(f"reset {inputs} to {time_ms or to}")
        command = self._deployment.command(reset, self._app(), to, inputs=inputs)
        expected = Counter(model.offsets)
        if all(chosen.issuperset(pipeline.inputs) for pipeline in fed.values()):
            await command
            for name in fed:
                model.delete(name)
            await self._forget_deleted(operators_of(self._release))
            expected = model.offsets_at(time_ms or NEVER, chosen)
        else:
            await self._expect_refusal("a reset of one input of a store", command)
        model.offsets = await self._deployment.offsets()
        wrong = [
            each
            for each in expected
            if each[0] in self._release.streams and expected[each] != model.offsets.get(each, 0)
        ]
        assert not wrong, f"the offsets after the reset are {model.offsets}, expected {expected}"
        await self._start(rebuilds=self._chance(0.2))

    async def _seek(self) -> None:
        is_forward, topic = self._chance(0.6), self._rng.choice(self._release.topics)
        await self._stop(drains=not is_forward or self._chance(0.5))
        await self._feed.burst()
        time_ms = FOREVER if is_forward else self._rng.choice(self.model.records([topic])).time_ms
        self.model.offsets = self.model.offsets_at(time_ms, {topic})
        offsets = {place: offset for place, offset in self.model.offsets.items() if place[0] == topic}
        self._note(f"seek {'forward' if is_forward else 'back'} to {offsets}")
        await self._client.admin.set_offsets(NAME, offsets)
        await self._start(rebuilds=self._chance(0.2))

    # --- commands ----------------------------------------------------------------------------------------------------

    async def _expect_refusal(self, what: str, task: asyncio.Task[Any]) -> None:
        await asyncio.wait([task], timeout=30)
        error = task.exception() if task.done() else None
        assert isinstance(error, OttlaError), f"{what} is not refused: {error!r}"
        self._note(f"{what} is refused: {error!s:.150}")

    async def _plan(self) -> list[Any]:
        rows = await plan(self._client, self._app())
        self._note(f"plan {[(row.name, row.change, row.outcome, *row.missing) for row in rows if row.what == 'store']}")
        check_plan(self.model, self._release, rows, [row for row in rows if row.change in REFUSALS])
        return rows

    async def _rebuild(self) -> None:
        model, terminal, operators = self.model, self._deployment.terminal, self._stateful()
        outdated = {name for name, pipeline in operators.items() if model.has_other_steps(name, pipeline)}
        chosen = {
            name: pipeline
            for name, pipeline in operators.items()
            if {name, pipeline.name} & outdated or model.needs_rebuild(name, pipeline)
        }
        names = [store for name, pipeline in chosen.items() for store in stores_of(name, pipeline)]
        stores = names if outdated or self._chance(0.2) else []
        for _ in range(self._rng.choice((0, 0, 1, 2))):
            after_s, kills = self._rng.uniform(0, self._rng.choice((0.2, 1))), self._chance(0.5)
            task = self._deployment.command(rebuild, self._app(), stores=stores, data=terminal.data)
            await asyncio.wait([task], timeout=after_s)
            self._note(f"rebuild {stores}, {'done' if task.done() else 'killed' if kills else 'cancelled'}")
            await terminal.stop(kills=kills)
        self._note(f"rebuild {stores}, which is {names}")
        await asyncio.wait_for(self._deployment.command(rebuild, self._app(), stores=stores, data=terminal.data), 120)
        for name, pipeline in chosen.items():
            model.rebuild(name, pipeline)

    async def _rebuild_beside_workers(self) -> None:
        self._note("rebuild while the workers run")
        task = self._deployment.command(rebuild, self._app(), data=self._deployment.terminal.data)
        await self._feed.burst()
        await asyncio.wait([task], timeout=120)
        if error := task.exception():  # none if there is nothing to rebuild
            assert isinstance(error, OttlaError), repr(error)
            assert "stop" in str(error).lower(), repr(error)

    async def _delete_dropped(self, rows: list[Any]) -> None:
        commands = [each for row in rows for each in re.findall(rf"ottla topic rm((?: {NAME}-[\w-]+)+)", row.advice)]
        for topic in sorted(set(" ".join(commands).split())):
            self._note(f"delete {topic}")
            await self._client.admin.delete_topic(topic)
        await self._forget_deleted(operators_of(self._release))

    async def _forget_deleted(self, kept: dict[str, Pipeline]) -> None:
        """Tell the model which stores of earlier releases are gone."""
        topics = await self._deployment.topics()
        for name, operator in list(self.model.operators.items()):
            stores = stores_of(name, operator.pipeline)
            if name in kept:
                continue
            if not stores:  # the records in flight of a lookup may be gone
                operator.excused.update(operator.pending)
            elif not any(f"{NAME}-{store}-changelog" in topics for store in stores):
                self.model.delete(name)


def difference(seed: int, trace: Path | None = None, script: Script = History.at_random) -> str | None:
    """Return how a history differs from the model, or None. ``trace`` gets the logs, inputs and outputs."""
    with TemporaryDirectory() as directory:
        history = History(seed, Path(directory), script)
        outcome = simulate(seed, history.run, brokers=1, settings=SETTINGS)
    if trace:
        for record in history.model.inputs.values():
            outcome.loop.trace.note("input", record)
        outcome.loop.trace.write(trace)
    return outcome.error and "\n".join([f"seed {seed}: {outcome.error!r:.1500}", *history.log])
