"""The steps of a sink's history. All sinks of a story read the same topics.

Each record is ``{"id": KEY, "v": N}``, where N grows, and is never used twice.
"""

import asyncio
import json
import re
import signal
from contextlib import ExitStack, contextmanager, suppress

from ottla.client import RequestFailed
from ottla.client.administration.group_requests import send_to_coordinator
from ottla.client.administration.requests import grow_copy
from ottla.protocol.classic_groups import LeaveGroupRequest, LeaveGroupResponse, LeavingMember
from tests.helpers.polling import freeze, until

from .destinations import SINKS, STORED, Directory
from .sink_rules import Entry, Judge, is_refusal
from .stories import ROUTER, Cell, Refused, Story


class SinkCell(Cell):
    can_be_replaced = True

    def __init__(self, story, kind, first=None):
        super().__init__(story, kind, SINKS[kind], first and first.system)
        self.first, self.name = first, f"second_{kind}" if first else kind
        self.judge = Judge(kind, self.row, self.recent)
        self.saved, self.saved_rows = None, []

    @property
    def group(self):
        return f"connect-{self.name}"

    def settings(self):
        routes = ROUTER | {"transforms.r.replacement": "output"} if self.story.is_routed else {}
        if self.first:
            routes = {"transforms": [f"{__package__}.released_connectors:as_second"]}
        return {"topics": self.story.topics, **self.row.settings, **self.system.settings(), **routes}

    def rows(self):
        return [(key, abs(v)) for key, v in self.system.rows() if (v < 0) == bool(self.first)]

    async def described(self):
        try:
            return await self.story.admin.describe_group(self.group)
        except RequestFailed as error:
            if error.code != "OTTLA-GROUP-ID-NOT-FOUND":
                raise

    async def evict(self):
        if (group := await self.described()) and group.members:
            request = LeaveGroupRequest(self.group, tuple(LeavingMember(each.member_id) for each in group.members))
            await send_to_coordinator(self.story.site.client.cluster, self.group, request, LeaveGroupResponse)

    async def without_members(self, request, *arguments):
        """Make a request for the empty group. The join of a worker that has ended may arrive after an eviction."""

        async def is_done():
            await self.evict()
            try:
                await request(self.group, *arguments)
            except RequestFailed as error:
                if error.code != "OTTLA-NON-EMPTY-GROUP":
                    raise
                return False
            return True

        await until(is_done, f"{self.group} has no members", interval_s=0.1)

    async def wake(self, worker):
        worker.resume()
        await self.end(worker)  # a worker finishes its write first

    async def run(self):
        if self.workers and not self.story.log:  # an idle worker may not have noticed yet that its topic is a new one
            await self.catch_up()
            await self.stop()
        await super().run()

    async def faults(self):
        return self.judge.missing(self.story.log, self.rows(), self.warnings())

    async def accept(self):
        self.judge.accept(self.story.log, self.rows(), self.said)
        self.said = []

    async def resolve(self, cause):
        if is_refusal(self.kind, self.story.steps, cause):
            raise Refused
        rows = self.rows()
        self.judge.check_stop(self.story.log, rows, cause, has_grown="grow" in self.story.steps)
        self.judge.announce(self.story.log, rows, await self.follow(cause, "-y"))


class SinkStory(Story):
    method, runtime_method = "write", "SinkTask._write"

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.topics = ["orders"]
        self._sent = 0

    def cell(self, kind):
        return SinkCell(self, kind)

    @property
    def log(self):
        return {v: entry for v, entry in self.site.log.items() if entry.topic in self.topics}

    def _mark(self, condition, **changes):
        self.site.log |= {v: entry._replace(**changes) for v, entry in self.log.items() if condition(entry)}

    # --- records ------------------------------------------------------------------------------------------------------

    async def _create(self):
        for topic in set(self.topics).difference(await self.site.topics()):
            await self.admin.create_topic(topic, partitions=2)
        await self.site.client.cluster.refresh(self.topics)

    async def _write(self, producer, keys):
        """Write a record for each topic and key, or for a new key if that is None. Returns their entries."""

        async def write(topic, key, v):
            stored = await producer.send(topic, json.dumps({"id": key, "v": v}).encode(), b"%d" % key)
            return v, Entry(topic, stored.partition, stored.offset, key)

        self._sent += len(keys)
        writes = (write(topic, key or v, v) for (topic, key), v in zip(keys, self.numbers, strict=False))
        return dict(await asyncio.gather(*writes))

    def _new_keys(self, count=8):
        return [(topic, None) for topic in self.topics for _ in range(count)]

    async def _send(self, keys):
        await self._create()
        async with self.site.client.producer() as producer:
            self.site.log |= await self._write(producer, keys)

    async def send(self):
        await self._send(self._new_keys())

    async def send_one(self):
        await self._send(self._new_keys(1))

    async def send_many(self):
        await self._send(self._new_keys(min(self._sent + 8, 40)))

    async def update(self):
        await self._send(list(dict.fromkeys((entry.topic, entry.key) for entry in self.log.values()))[-12:])

    async def poison(self):
        async with self.site.client.producer() as producer:
            await producer.send(self.topics[0], b"\xff no\nJSON", b"0", partition=0)
        await self.send()  # a sink may need a later record to see that this one is at fault

    async def tombstone(self):
        async with self.site.client.producer() as producer:
            await producer.send(self.topics[0], None, b"0", partition=0)

    async def transact(self):
        async with self.site.client.transaction("application") as transaction:
            self.site.log |= await self._write(transaction, self._new_keys())

    async def abort(self):
        with suppress(InterruptedError):
            async with self.site.client.transaction("application") as transaction:
                for topic, key in [(topic, key) for topic in self.topics for key in (0, 1)]:
                    await transaction.send(topic, b'{"id": 0, "v": 0}', b"0", partition=key)
                await transaction.flush()
                raise InterruptedError

    # --- topics -------------------------------------------------------------------------------------------------------

    async def after_step(self):
        await self._create()
        for cell in self.cells:
            cell.judge.note(self.log)

    async def recreate(self):
        await self.delete(self.topics[:1])

    async def grow(self):
        await grow_copy(self.admin._cluster, self.topics[0], len(await self.site.partitions(self.topics[0])) + 1)

    async def add_topic(self):
        await self.stop()
        self.topics = [*self.topics, f"orders{len(self.steps)}"]

    async def other_topic(self):
        await self.add_topic()
        self.topics = self.topics[-1:]

    async def _trim(self, starts):
        await self.admin.delete_records(topic := self.topics[0], starts)
        self._mark(lambda entry: entry.topic == topic and entry.offset < starts[entry.partition], is_trimmed=True)

    async def trim(self):
        await self._trim(dict(enumerate(each.end_offset for each in await self.site.partitions(self.topics[0]))))

    async def trim_written(self):
        partitions = enumerate(await self.site.partitions(self.topics[0]))
        await self._trim({number: min(each.start_offset + 2, each.end_offset) for number, each in partitions})

    async def compact(self):
        if "grow" in self.steps:  # then the cluster refuses it
            return
        topic = self.topics[0]
        last = {(entry.partition, entry.key): entry for entry in self.log.values() if entry.topic == topic}
        self._mark(lambda entry: entry.topic == topic and entry != last[entry.partition, entry.key], is_compacted=True)
        config = {"cleanup.policy": "compact", "max.compaction.lag.ms": 1, "min.cleanable.dirty.ratio": 0}
        await self.admin.alter_topic_config(topic, config)

        async def is_compacted():
            keys = [(each.partition, each.key) for each in await self.site.records(topic)]
            return len(keys) == len(set(keys))

        await until(is_compacted, interval_s=0.3)
        await self.admin.alter_topic_config(topic, dict.fromkeys(config))

    # --- groups and workers -------------------------------------------------------------------------------------------

    async def rename(self):
        await self.stop()
        for cell in self.cells:
            cell.name += "2"

    async def expire(self):
        await self.stop()
        for cell in self.cells:
            if await cell.described():
                await cell.without_members(self.admin.delete_group)

    async def _seek(self, offset_in):
        await self.stop()
        partitions = enumerate(await self.site.partitions(topic := self.topics[0]))
        offsets = {(topic, number): offset_in(each) for number, each in partitions}
        for cell in self.cells:
            await cell.without_members(self.admin.set_offsets, offsets)
            cell.judge.seek(self.log, offsets)

    async def rewind(self):
        await self._seek(lambda partition: min(partition.start_offset + 1, partition.end_offset))

    async def skip(self):
        await self._seek(lambda partition: max(partition.start_offset, partition.end_offset - 1))

    async def _move(self, offset_in):
        partition = (await self.site.partitions(topic := self.topics[0]))[0]

        async def move(cell):
            target = f"{topic}:0:{offset_in(partition)}"
            output = await cell.follow(f": ottla connect resolve {cell.name}", "--to", target, "-y")
            cell.judge.announce(self.log, cell.rows(), output)

        await self.each(move)

    async def move_back(self):
        await self._move(lambda partition: max(partition.start_offset, partition.end_offset - 3))

    async def move_on(self):
        await self._move(lambda partition: partition.end_offset - 1)

    async def second_task(self):
        for cell in self.cells:
            while len(cell.workers) < 2:
                cell.launch()

    async def kill_one(self):
        async def kill(cell):
            await cell.end(cell.rng.choice(cell.workers), signal.SIGKILL)
            await cell.evict()  # the other task loses its membership too, perhaps during a write

        await self.each(kill)

    # --- destinations -------------------------------------------------------------------------------------------------

    async def second_sink(self):
        """Another sink of the topics writes into the same directory or database, under names of its own."""
        if self.steps.count("second_sink") == 1:
            shared = [cell for cell in self.cells if cell.row.strategy == STORED and ":" not in cell.row.use]
            self.cells += [SinkCell(self, cell.kind, cell) for cell in shared]

    async def other_destination(self):
        await self.stop()
        systems = {cell.kind: cell.row.system(self.services, self.directory) for cell in self.cells}
        for cell in self.cells:
            cell.judge.lose(self.log, cell.rows(), [])
            cell.system, cell.saved = systems[cell.kind], None

    async def save(self):
        await self.stop()
        self._saved_at = len(self.steps)
        for cell in self.cells:
            cell.saved, cell.saved_rows = cell.system.save(), cell.rows()

    async def _restore(self, saved):
        async def prepare(cell):
            await (cell.catch_up() if cell.workers and cell.system.is_replaced_in_use else cell.stop())

        await self.each(prepare)
        before = {cell: cell.rows() for cell in self.cells}
        with self._in_one_step():
            for system in {cell.system for cell in self.cells}:
                system.restore(saved.get(system, {}))
        for cell in self.cells:
            cell.judge.lose(self.log, before[cell], cell.saved_rows if cell.system in saved else [])

    @contextmanager
    def _in_one_step(self):
        """Pause the sinks that would see a directory while it is replaced."""
        cells = [cell for cell in self.cells if isinstance(cell.system, Directory) and cell.system.is_replaced_in_use]
        for worker in (workers := [worker for cell in cells for worker in cell.workers]):
            freeze(worker.pid)
        yield
        for worker in workers:
            worker.resume()

    async def outage(self):
        """The destinations refuse all writes until each sink has logged the cause."""

        async def until_logged(cell):
            cause, worker = causes[cell.system], cell.launch()
            await until(lambda: re.search(cause, " ".join(worker.refresh().warnings)), interval_s=0.1)

        await self.send()
        outages = self.enter_context(ExitStack())
        causes = {system: outages.enter_context(system.refusing()) for system in {cell.system for cell in self.cells}}
        await self.each(until_logged)
        with self._in_one_step():
            outages.close()
        for cell in self.cells:
            for worker in cell.workers:
                worker.past_outage = causes[cell.system]

    async def empty(self):
        await self._restore({})

    async def go_back(self):
        await self._restore({cell.system: cell.saved for cell in self.cells if cell.saved})
        for cell in self.cells:
            cell.recent += self.steps[self._saved_at :]  # its checkpoint has seen none of them
