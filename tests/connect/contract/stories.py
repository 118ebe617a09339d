"""Plays a history for several connectors at once, with clusters of its own. This part is common to sinks and sources.

A *cell* is one connector with its workers and its judge. A cell that fails leaves the story, and the others go on.
"""

import asyncio
import io
import itertools
import re
import shlex
import shutil
import signal
from contextlib import AsyncExitStack, asynccontextmanager, redirect_stderr, redirect_stdout
from random import Random

import ottla.client as ottla
from ottla.backup.create import BackupSelection, make_backup
from ottla.backup.locations import DirectoryLocation
from ottla.backup.restore import RestoreSelection, restore
from ottla.cli import main
from ottla.cli.mirror import changes, sites
from ottla.client.reports.mirrors import read_state
from ottla.client.testing import cluster
from ottla.common.tasks import cancel_and_wait
from ottla.mirror import process
from ottla.mirror.roles import read_site
from ottla.mirror.settings import MirrorSettings
from tests.helpers.polling import freeze, until

from .workers import Fault

NODE = {
    "num_partitions": 2,
    "offsets_topic_num_partitions": 1,
    "transaction_state_log_num_partitions": 1,
    "disk_ballast_bytes": 0,
    "log_cleaner_backoff_ms": 300,
}
STOPS_MAX = 4
"""Each topic and each cause may stop a connector once."""
ROUTER = {
    "transforms": ["r"],
    "transforms.r.type": "org.apache.kafka.connect.transforms.RegexRouter",
    "transforms.r.regex": ".+",
}


class Refused(Exception):
    """The connector does not support its settings, and has said so. Its history ends."""


class Site(AsyncExitStack):
    """A cluster. ``log`` is the story's model of its topics."""

    async def __aenter__(self):
        self._nodes = nodes = await self.enter_async_context(cluster(kafka=True, **NODE))
        self.servers, self.kafka, self.log, self.snapshot = nodes.servers[0], nodes.kafka_servers[0], {}, None
        await self._connect()
        return self

    async def _connect(self):
        self.client = await self.enter_async_context(ottla.connect(self._nodes))
        self.client.cluster.follows = False

    async def while_stopped(self, action):
        """Kill the node, call ``action`` with its data directory, and start it again."""
        await self.client.close()
        await asyncio.to_thread(self._nodes.kill, 1)
        await asyncio.to_thread(action, self._nodes._directory / "n1")
        await asyncio.to_thread(self._nodes.start, 1)
        await self._connect()

    async def topics(self):
        return [each.name for each in await self.client.admin.list_topics(current=True)]

    async def partitions(self, topic):
        return (await self.client.admin.describe_topic(topic, current=True)).partitions

    async def records(self, topic):
        async with self.client.consumer(topic, start="earliest") as consumer:
            return [record async for record in consumer.read_to_end()]


class Cell:
    """Subclasses have ``settings``, and the judge: ``faults``, ``resolve`` and ``accept``."""

    def __init__(self, story, kind, row, system=None):
        self.story, self.kind, self.row, self.name = story, kind, row, kind
        self.system = system or row.system(story.services, story.directory)
        self.workers, self.paused = [], []
        self.recent = []  # the steps since it has last caught up
        self.said = []  # the warnings of its ended workers since then, and what commands have printed
        self.rng = Random(f"{story.seed} {kind}")

    def launch(self, fault=None):
        story, settings = self.story, {"use": self.row.use, **self.settings()}
        worker = story.forks.start(
            story.directory, story.site.servers, self.name, settings, self.system.environment, fault
        )
        self.workers.append(worker)
        return worker

    def warnings(self):
        return [*self.said, *(line for worker in self.workers + self.paused for line in worker.refresh().warnings)]

    async def end(self, worker, number=signal.SIGTERM):
        await worker.end(number)
        self.workers.remove(worker)
        self.said += worker.warnings

    async def stop(self, number=signal.SIGTERM):
        for worker in list(self.workers):
            await self.end(worker, number)
        await self.evict()

    async def evict(self):
        """Do what the timeouts of dead or paused workers would do."""

    async def outcome(self):
        """Return the cause of a stop, or else a list of what is not right yet."""
        workers = [worker.refresh() for worker in self.workers]
        if cause := next((worker.cause for worker in workers if worker.cause), ""):
            return cause
        return await self.faults() if any(worker.is_idle for worker in workers) else ["it is not idle"]

    async def catch_up(self):
        """Run until the destination is right. Stops are judged and resolved."""
        for _ in range(STOPS_MAX):
            if not self.workers:
                self.launch()
            if not (cause := await until(self.outcome, "it is right, or stops", accept=is_final, interval_s=0.15)):
                return
            await self.stop()
            await self.resolve(cause)
        raise AssertionError("it stops again and again")

    async def run(self):
        await self.catch_up()
        await self.stop()
        assert not (faults := await self.faults()), faults
        await self.accept()

    async def strike(self, fault):
        """Start a worker with a fault, and wait for that. If the worker has done its work before, it comes then."""
        await self.stop()
        worker = self.launch(fault)

        async def has_come():
            return worker.has_ended() or worker.is_paused() or worker.refresh().is_idle or worker.cause

        await until(has_come, interval_s=0.05)
        if fault.signal == signal.SIGKILL or not worker.is_paused():
            await self.stop(signal.SIGKILL)
        else:
            freeze(worker.pid)
            self.paused.append(self.workers.pop())
            await self.evict()

    async def kill(self):
        self.workers += self.paused
        self.paused = []
        await self.stop(signal.SIGKILL)

    async def follow(self, cause, *options):
        """Run the command at the end of a hint, and return what it prints."""
        command = re.search(r": ottla (connect [^:\n]*)$", cause)
        assert command, f"the stop names no command: {cause}"
        code, output = await self.story.ottla(*shlex.split(command[1]), *options)
        self.said.append(f"$ ottla {command[1]} {' '.join(options)}\n{output}")
        assert code == 0, "the command of the hint fails"
        return output


def is_final(outcome):
    return not outcome or isinstance(outcome, str)


class Story(AsyncExitStack):
    """The public methods without arguments are the steps."""

    method = runtime_method = ""
    """Where a write begins: in the connector, and before that in the runtime."""

    def __init__(self, services, forks, directory, seed=0):
        super().__init__()
        self.services, self.forks, self.directory, self.seed = services, forks, directory, seed
        self.rng, self.numbers = Random(seed), itertools.count(1)
        self.cells, self.steps, self.failures = [], [], []
        self.is_routed = False
        self._backups = []  # each with the log and the topics that it has
        self._pair = ()  # the source and the destination of the mirror for switches and failovers
        self._printing = asyncio.Lock()

    async def play(self, kinds, history):
        __tracebackhide__ = True
        async with self:
            self.site = await self.enter_async_context(Site())
            self.cells = [self.cell(kind) for kind in kinds]
            try:
                for step in history.split():
                    self.steps.append(step)
                    for cell in self.cells:
                        cell.recent.append(step)
                    await getattr(self, step)()
                    await self.after_step()
            except Exception as error:
                error.add_note("\n\n".join([f"after: {' '.join(self.steps)}", *self.failures]))
                raise
            finally:
                await self.each(Cell.kill)
        if self.failures:
            raise AssertionError("\n\n".join(self.failures))

    async def each(self, action):
        async def judged(cell):
            try:
                await action(cell)
            except (AssertionError, Refused) as error:
                self.cells.remove(cell)
                await cell.kill()
                if not isinstance(error, Refused):
                    said = "".join(f"\n  said: {line}" for line in list(dict.fromkeys(cell.said))[-6:])
                    self.failures.append(f"{cell.name}, seed {self.seed}, after: {' '.join(self.steps)}\n{error}{said}")

        async with asyncio.TaskGroup() as group:
            for cell in self.cells:
                group.create_task(judged(cell))

    async def ottla(self, *words):
        async with self._printing:
            await self.admin.create_topic("connect-configs", partitions=1)  # or the command waits for it for seconds
            with redirect_stdout(io.StringIO()) as output, redirect_stderr(output):
                code = await asyncio.to_thread(main.run, [*words, "--servers", self.site.servers])
            await self.admin.delete_topic("connect-configs")
        return code, output.getvalue()

    @property
    def admin(self):
        return self.site.client.admin

    # --- workers ------------------------------------------------------------------------------------------------------

    async def run(self):
        await self.each(lambda cell: cell.run())

    async def start(self):
        await self.each(Cell.catch_up)

    async def stop(self):
        await self.each(Cell.stop)

    async def _strike(self, number, method, effects_max):
        """Most writes have few effects, so low counts are more likely."""
        await self.each(lambda cell: cell.strike(Fault(number, method, int(effects_max ** cell.rng.random()) - 1)))

    async def kill(self):
        await self._strike(signal.SIGKILL, self.method, 60)

    async def kill_at_start(self):
        await self._strike(signal.SIGKILL, "open", 100)

    async def pause(self):
        await self._strike(signal.SIGSTOP, self.runtime_method, 1)

    async def pause_in_write(self):
        await self._strike(signal.SIGSTOP, self.method, 40)

    async def replace(self):
        """Another worker takes over, and then the paused one continues its write."""

        async def replace(cell):
            if "pause" in self.steps[-3:] and cell.can_be_replaced:
                await cell.catch_up()
            else:  # the paused worker may hold a lock
                worker, turns = cell.launch(), itertools.count()
                await until(lambda: worker.refresh().is_idle or worker.cause or next(turns) > 20, interval_s=0.1)
            while cell.paused:
                cell.workers.append(old := cell.paused.pop())
                await cell.wake(old)

        await self.each(replace)

    async def route(self):
        self.is_routed = True

    async def reset(self):
        await self.stop()
        await self.each(lambda cell: self.ottla("connect", "offsets", cell.name, "--reset", "--yes"))

    # --- clusters -----------------------------------------------------------------------------------------------------

    async def backup(self):
        location = DirectoryLocation(self.directory / f"backup{len(self.steps)}")
        self._backups.append((location, dict(self.site.log), await self.site.topics()))
        await make_backup(self.site.client, location, BackupSelection())

    async def other_backup(self):
        """The next restores use the other one of the last two backups."""
        self._backups[-2:] = reversed(self._backups[-2:])

    async def restore_topic(self):
        await self.stop()
        location, log, topics = self._backups[-1]
        if chosen := [topic for topic in self.topics if topic in topics]:
            await self.delete(chosen)
            await restore(self.site.client, location, RestoreSelection(pattern="|".join(chosen)))
            self.site.log |= {v: entry for v, entry in log.items() if entry.topic in chosen}

    async def snapshot(self):
        """Copy the disk of the stopped node. Its next start begins the leader epochs that a rollback uses again."""
        await self.stop()
        self.site.snapshot = copy, _ = self.directory / f"snapshot{len(self.steps)}", dict(self.site.log)
        await self.site.while_stopped(lambda data: shutil.copytree(data, copy))

    async def roll_back(self):
        if self.site.snapshot is not None:
            await self.stop()
            copy, log = self.site.snapshot
            await self.site.while_stopped(lambda data: (shutil.rmtree(data), shutil.copytree(copy, data)))
            self.site.log = dict(log)

    async def delete(self, topics):
        for topic in set(topics).intersection(await self.site.topics()):
            await self.admin.delete_topic(topic)
        self.site.log = {v: entry for v, entry in self.site.log.items() if entry.topic not in topics}

    async def new_cluster(self):
        await self.stop()
        await self.site.aclose()
        self.site = await self.enter_async_context(Site())

    async def restore_cluster(self):
        await self.new_cluster()
        location, log, _ = self._backups[-1]
        await restore(self.site.client, location, RestoreSelection())
        self.site.log = dict(log)

    async def mirror(self):
        """Copy the cluster into a new standby. The mirror then ends, so later records are lost in a promotion."""
        await self.stop()
        self.standby = await self.enter_async_context(Site())
        await self._copy()

    async def _copy(self):
        client, name = self.standby.client, f"m{len(self.steps)}"
        wanted = {topic for topic in await self.site.topics() if not topic.startswith(("_", "removed."))}
        running = asyncio.create_task(process.run(client, MirrorSettings(source=self.site.kafka, name=name)))
        states = []

        async def is_copied():
            assert not running.done(), running.result()
            if f"_mirror.{name}" not in await self.standby.topics():
                return False
            states[:] = [state := (await read_state(client, name)).state]
            return state.cut and wanted <= state.topics.keys() and not any(each.blocks for each in state.notices)

        try:
            await until(is_copied, interval_s=0.1)
        finally:
            await cancel_and_wait(running)
        self.standby.log, self._mirror = dict(self.site.log), name

    async def promote(self):
        await self.stop()
        await changes.promote(self.standby.client, self._mirror, None, is_forced=True, yes=True)
        self.site, self.standby = self.standby, self.site

    async def fail_back(self):
        await self.stop()
        await self._copy()
        await self.promote()
        await self.standby.aclose()

    # --- switches and failovers, during which workers keep running ----------------------------------------------------

    @asynccontextmanager
    async def _paired(self):
        """Run the mirror between the cluster and its standby, and wait for a new cut."""
        if self.site not in self._pair:
            self.standby = await self.enter_async_context(Site())
            self._pair = self.site, self.standby
        async with ottla.connect(self._pair[1].servers) as client:
            running = asyncio.create_task(process.run(client, MirrorSettings(source=self._pair[0].kafka)))
            try:
                await self._next_cut(running)
                yield
            finally:
                await cancel_and_wait(running)

    async def _next_cut(self, running):
        client, log = self.standby.client, dict(self.site.log)
        began_ms = client.cluster.clock.now_ms()

        async def is_taken():
            assert not running.done(), running.result()
            state = (await read_site(client)).role == "standby" and (await read_state(client, "main")).state
            return state and state.cut and state.cut.time_ms > began_ms and not any(it.blocks for it in state.notices)

        await until(is_taken, interval_s=0.2)
        self.standby.log = log

    async def mirror_pair(self):
        async with self._paired():
            pass

    async def switch(self):
        async with self._paired():
            await sites.switch(self.standby.client, None, yes=True)
        self.site, self.standby = self.standby, self.site

    async def switch_in_write(self):
        """Each connector begins a write before a switch, and finishes it afterwards."""

        async def pause(cell):
            await cell.stop()
            await until(cell.launch(Fault(signal.SIGSTOP, self.method, 0)).is_paused, interval_s=0.05)

        await self.each(pause)
        await self.switch()
        for cell in self.cells:
            cell.workers[0].resume()

    async def fail_over(self):
        await sites.failover(self.standby.client, None, force=True, yes=True)
        self.site, self.standby = self.standby, self.site
        await self.mirror_pair()
