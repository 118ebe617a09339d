"""The steps of a source's history, and its judge. Each source has an origin and a topic of its own.

* The topic has each row that the origin has now. Only a new topic may lack earlier rows, and only after a warning.
* A row is repeated only after a reset, or if the source has said that it reads again, and had a reason to.
* A source stops only after a step that STOPS lists for it.
"""

import asyncio
import re
from collections import Counter
from contextlib import suppress
from itertools import takewhile

from ottla.client.administration.requests import grow_copy
from tests.helpers.polling import until

from .destinations import rows_in
from .origins import SOURCES
from .sink_rules import CRASHES, Undetectable
from .stories import ROUTER, Cell, Story

ALL = frozenset(SOURCES)
NEW_TOPIC = {"delete_topic", "other_topic"}
OLDER_CLUSTER = {"restore_cluster", "new_cluster", "promote", "fail_back", "roll_back"}
NEW_ORIGIN = {"other_origin", "replace_origin"}

UNDETECTABLE = (
    Undetectable(
        {"mqtt", "webhook"},
        {"fail_over"},
        "keeps its gap",
        "The sender gets its acknowledgement before the standby has the row.",
    ),
    Undetectable(
        {kind for kind, row in SOURCES.items() if not row.system.keeps_rows},
        NEW_TOPIC | OLDER_CLUSTER | {"restore_topic"},
        "keeps its gap",
        "The origin discards a row once the topic has it, so nothing is left to read again or to compare.",
    ),
    Undetectable(
        {kind for kind, row in SOURCES.items() if not row.is_exact},
        CRASHES | OLDER_CLUSTER | {"start", "fail_over"},
        "repeats",
        "The origin gives its position, or gets its acknowledgement, only after the rows.",
    ),
    Undetectable(
        {"poll", "dlt", "singer"},
        {"replace_origin"},
        "only warns",
        "An API has no identity, and updates or retention change its first rows too. The warning's command must help.",
    ),
    Undetectable(
        {"poll", "dlt", "singer"},
        {"other_origin"},
        "only warns while empty",
        "An empty origin looks like a change feed that begins at the present, which must keep its position.",
    ),
)
STOPS = (
    ({"restore_topic"}, ALL - {"postgres"}),
    ({"restore_newer_topic"}, ALL),
    ({"other_topic"}, {kind for kind, row in SOURCES.items() if row.system.keeps_rows} - {"postgres", "kafka"}),
    (NEW_ORIGIN, {"postgres", "kafka"}),
    ({"replace_origin"}, {"redis", "files"}),  # the former origin may have had unread rows
    ({"delete_topic"}, {kind for kind, row in SOURCES.items() if not row.system.keeps_rows}),
    (OLDER_CLUSTER, {"postgres", "outbox"}),
    ({"delete_topic_in_use"}, {"kafka"}),  # its next write may create the topic again, before it checks the topic's id
)
"""The steps after which these sources may stop."""
READS_AGAIN = NEW_TOPIC | NEW_ORIGIN | OLDER_CLUSTER | {"restore_topic", "grow"}
"""The steps that are a reason to read again."""
SAYS_IT_READS_AGAIN = "reads again|copies tables again|replaces all rows|from the beginning"


class SourceCell(Cell):
    can_be_replaced = False

    def __init__(self, story, kind):
        super().__init__(story, kind, SOURCES[kind])
        self.origin, self.unsent = [], []  # the rows that it has now, and those that wait for a worker
        self.sent, self.delivered, self.excused = set(), set(), set()
        self.had = Counter()  # the most often that the topic had each row when it was judged
        self.resolved = 0  # the lines of ``said`` before the last command

    @property
    def named_topic(self):
        return f"{self.kind}{self.story.suffix}"

    @property
    def topic(self):
        return f"routed_{self.named_topic}" if self.story.is_routed else self.named_topic

    def settings(self):
        routes = ROUTER | {"transforms.r.replacement": "routed_$0"} if self.story.is_routed else {}
        return self.system.settings(self.named_topic) | routes

    def add(self, count):
        rows = [(len(self.origin) + number + 1, next(self.story.numbers)) for number in range(count)]
        self.origin += rows
        self.sent.update(rows)
        if self.system.needs_worker or self.paused or self.unsent:  # a paused worker may hold a lock
            self.unsent += rows
        else:
            self.system.add(rows, self.named_topic)

    async def outcome(self):
        with suppress(OSError):  # it does not listen yet, or asks for a retry
            while self.unsent:
                await asyncio.to_thread(self.system.add, self.unsent[:1], self.named_topic)
                del self.unsent[0]
        outcome = await super().outcome()
        # A source warns once, so rows may be missing because of the warning of a worker that was killed since.
        is_stuck = outcome and any(worker.is_idle for worker in self.workers)
        lines = self.warnings()[self.resolved if is_stuck else len(self.said) :]
        return next((line for line in lines if "may be another one" in line), outcome)

    async def run(self):
        if self.workers and "grow" in self.recent:
            # A running source notices partitions at its next periodic check, and a starting one at once. Without the
            # restart, the copy that they cause could fall into a later run, which has no reason for it.
            await self.catch_up()
            await self.stop()
        await super().run()

    async def rows(self):
        site = self.story.site
        records = await site.records(self.topic) if self.topic in await site.topics() else []
        return Counter(rows_in(each.value or b"" for each in records))

    async def wake(self, worker):
        """Either worker may have fenced the other, so both end."""
        worker.resume()
        turns = iter(range(10))
        await until(lambda: worker.has_ended() or next(turns, None) is None, interval_s=0.1)
        await self.stop()

    def _cannot_detect(self, result):
        listed = (each for each in UNDETECTABLE if each.result == result and self.kind in each.kinds)
        return any(each.steps.intersection(self.recent) for each in listed)

    def _has_said(self, text):
        return any(re.search(text, line) for line in self.warnings())

    async def faults(self):
        lacking = set(self.origin) - self.excused - (await self.rows()).keys()
        has_warned = "other_topic" in self.recent and self._has_said("the earlier records went to")
        if has_warned or self._cannot_detect("keeps its gap"):
            lacking -= self.delivered
        return [f"{len(lacking)} rows are missing: {sorted(lacking)[:8]}"] if lacking else []

    async def accept(self):
        rows = await self.rows()
        assert rows.keys() <= self.sent, f"never sent: {rows.keys() - self.sent}"
        rereads = self.recent.count("reset")
        if self._has_said(SAYS_IT_READS_AGAIN):
            rereads += sum(step in READS_AGAIN for step in self.recent)
        repeated = [row for row in rows if rows[row] > max(1, self.had[row]) + rereads]
        assert not repeated or self._cannot_detect("repeats"), f"{len(repeated)} rows are repeated: {repeated[:8]}"
        self.had |= rows
        self.delivered |= rows.keys()
        self.excused |= set(self.origin) - rows.keys()
        self.recent, self.said, self.resolved = [], [], 0

    async def resolve(self, cause):
        is_listed = any(self.kind in kinds and steps.intersection(self.recent) for steps, kinds in STOPS)
        is_listed |= not self.origin and self._cannot_detect("only warns while empty")
        self.resolved = len(self.said)
        assert is_listed or self._cannot_detect("only warns"), f"it stops without a cause: {cause}"
        if re.search("repeat|again|from the beginning", await self.follow(cause, "-y")):
            self.recent.append("reset")


class SourceStory(Story):
    method = runtime_method = "SourceTask._transact"
    suffix = ""

    def cell(self, kind):
        return SourceCell(self, kind)

    @property
    def topics(self):
        return [cell.topic for cell in self.cells]

    async def after_step(self):
        for cell in self.cells:
            if cell.workers:
                cell.delivered |= set(cell.origin) - set(cell.unsent)
            elif self.steps[-1] in CRASHES:
                cell.delivered |= (await cell.rows()).keys()

    def _send(self, count):
        for cell in self.cells:
            cell.add(count)

    async def send(self):
        self._send(6)

    async def send_one(self):
        self._send(1)

    async def send_many(self):
        self._send(20)

    update = send

    async def restore_topic(self):
        await super().restore_topic()
        if (OLDER_CLUSTER | {"fail_over"}).intersection(takewhile("backup".__ne__, reversed(self.steps))):
            for cell in self.cells:
                cell.recent.append("restore_newer_topic")

    async def grow(self):
        for topic in set(self.topics).intersection(await self.site.topics()):
            await grow_copy(self.admin._cluster, topic, len(await self.site.partitions(topic)) + 1)

    async def delete_topic(self):
        await self.delete(self.topics)
        for cell in self.cells:
            if cell.workers:
                cell.recent.append("delete_topic_in_use")

    async def other_topic(self):
        await self.stop()
        self.suffix = str(len(self.steps))
        for cell in self.cells:
            if cell.kind == "outbox":  # its rows name their topic
                cell.origin = list(cell.unsent)

    async def other_origin(self):
        await self.stop()
        for cell in self.cells:
            cell.system, cell.origin, cell.unsent = cell.row.system(self.services, self.directory), [], []

    async def replace_origin(self):
        await self.stop()
        for cell in self.cells:
            cell.system.replace()
            cell.origin, cell.unsent = [], []
