"""Each row of the sources' decision table, through the real task, and a planted bug in each."""

import itertools
import re
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from ottla.client.spi.origins import Descent, TopicOrigin
from ottla.connect import Record, Source
from ottla.connect.tasks.encoding import position_of
from ottla.connect.tasks.source import decision, source_systems
from ottla.connect.tasks.source.annotations import Output, SourceSystem, annotation_value
from ottla.connect.tasks.source.decision import Action, Change, TopicState, system_change, topic_change
from ottla.connect.tasks.source.legacy import with_timelines
from ottla.connect.tasks.source.resolution import PositionStop
from ottla.connect.testing import MemoryOffsetStore, check_source, read_source


@pytest.fixture(autouse=True)
def no_pause(monkeypatch):
    monkeypatch.setattr(source_systems, "SETTLE_S", 0)


class Story(Source):
    """A source of a list, with the events that can happen to it."""

    topic, identity, compares_first_records = "t", "first", True

    def __init__(self, recovery):
        self.gap_recovery, self.values, self.copies = recovery, ["a", "b"], []
        self.store = MemoryOffsetStore()
        self.topics = self.store.lookup.replaced
        self.capture_topics = SimpleNamespace(
            recopies={}, routed_to=lambda topic: [topic], request_copy=self.copies.append, is_compacted=lambda _: False
        )

    async def read(self, unit, position):
        for at, value in list(enumerate(self.values, 1))[position:]:
            yield Record(self.topic, value, position=at)

    async def origin_fingerprint(self, unit, position):
        return self.identity

    def promoted(self):
        self.store.replace_topic("t", 2)

    def other_topic(self):
        self.topic = "u"

    def deleted(self):
        self.store.replace_topic("t")

    def restored(self):
        self.store.replace_topic("t", 1)

    def restored_compacted(self):
        self.restored()
        self.topics["t"] = self.topics["t"]._replace(is_compacted=True)

    def grown(self):
        self.topics["t"] = self.store.lookup.state("t")._replace(partitions=2)

    def positions_restored(self):
        self.store.replace_topic(self.store.offsets, 0)

    def other_origin(self):
        self.identity = "second"

    def other_records(self):
        self.identity, self.values = None, ["c", "d"]


ROWS = [
    (Story.promoted, "reread", "resumes"),
    (Story.other_topic, "reread", "waits"),
    (Story.other_topic, "none", "warns"),
    (Story.deleted, "snapshot", "copies"),
    (Story.deleted, "reread", "rereads"),
    (Story.deleted, "none", "waits"),
    (Story.restored, "snapshot", "copies"),
    (Story.restored_compacted, "reread", "rereads"),
    (Story.restored, "reread", "stops"),
    (Story.restored, "none", "waits"),
    (Story.grown, "snapshot", "copies"),
    (Story.grown, "reread", "warns"),
    (Story.positions_restored, "reread", "waits"),
    (Story.other_origin, "reread", "rereads"),
    (Story.other_records, "reread", "warns"),
]


async def outcome(story, caplog):
    caplog.clear()
    story.copies.clear()
    before = len(story.store.records)
    with suppress(PositionStop):
        if len(await read_source(story, story.store)) == before + 2:
            return "rereads"
        return "copies" if story.copies else "warns" if "although" in caplog.text else "resumes"
    await story.store.resolve()
    return {2: "stops", 0: "waits"}[len(await read_source(story, story.store)) - before]


@pytest.mark.parametrize("is_planted", [False, True], ids=["right", "planted"])
@pytest.mark.parametrize("row", range(len(decision.RULES)))
async def test_each_rule_acts_once(row, is_planted, caplog, monkeypatch):
    event, recovery, expected = ROWS[row]
    story = Story(recovery)
    await read_source(story, story.store)
    event(story)
    if is_planted:
        rules = list(decision.RULES)
        rules[row] = rules[row]._replace(action=Action.RESUME if row else Action.WARN)
        monkeypatch.setattr(decision, "RULES", rules)
        assert await outcome(story, caplog) != expected
    else:
        assert [await outcome(story, caplog) for _ in range(2)] == [expected, "resumes"]


def test_the_reference_has_the_table():
    page = (Path(__file__).parents[3] / "docs/internals/connect.md").read_text()
    assert re.findall(r"\| \*\*(\w+)\*\* \|$", page, re.MULTILINE) == [expected for *_, expected in ROWS]


WRITTEN, OFFSETS = Output("a", (10, 0), offsets_id="o"), TopicState("o")
FAILBACK = TopicOrigin("c", "b", (5, 5), replaced=((5, 11), (0, 0)))
LATER_COPY = TopicOrigin("c", "b", (10, 5), time_ms=7)


@pytest.mark.parametrize(
    ("output", "topic", "offsets", "is_lost"),
    [
        (WRITTEN, TopicState("a", 2, FAILBACK), OFFSETS, True),
        (replace(WRITTEN, ends=(5, 9)), TopicState("a", 2, FAILBACK), OFFSETS, False),
        (replace(WRITTEN, replaced=FAILBACK.replaced), TopicState("a", 2, FAILBACK), OFFSETS, False),
        (WRITTEN, TopicState("x", 2, LATER_COPY), TopicState("p", 1, LATER_COPY), False),
        (WRITTEN, TopicState("x", 2, replace(LATER_COPY, generation=2)), TopicState("p", 1, LATER_COPY), True),
        (
            replace(WRITTEN, lead=1),
            TopicState("x", 2, replace(LATER_COPY, generation=2)),
            TopicState("p", 1, LATER_COPY),
            False,
        ),
        (replace(WRITTEN, ends=(11, 0)), TopicState("x", 2, LATER_COPY), TopicState("p", 1, LATER_COPY), True),
        (WRITTEN, TopicState("x", 2, LATER_COPY), TopicState("o", 1, LATER_COPY), True),
        (WRITTEN, TopicState("x", 2, LATER_COPY), TopicState("p", 1, replace(LATER_COPY, time_ms=8)), True),
        (replace(WRITTEN, ends=(1, 1)), TopicState("x", 1, TopicOrigin("c", "a", (5,), time_ms=1)), OFFSETS, True),
    ],
)
def test_outputs_without_timelines(output, topic, offsets, is_lost):
    output, topic = with_timelines(output, topic, offsets)
    assert topic_change(output, "", topic, offsets) is (Change.LOST_RECORDS if is_lost else Change.NONE)


def copied(name, *cuts):
    """Return a topic of one partition after restores, each with its time, its fork offset and its end offset."""
    state = TopicState(name, 1)
    for time_ms, fork, end in cuts:
        descent, generation = Descent(state.ancestry, "restore"), len(state.ancestry.timelines)
        origin = TopicOrigin("c", state.topic_id, (fork,), (end,), generation, time_ms=time_ms, descent=descent)
        state = TopicState(f"{state.topic_id}'", 1, origin)
    return state


@pytest.mark.parametrize(
    ("topic", "offsets", "change"),
    [
        ([(1, 10, 10), (2, 50, 50), (3, 50, 50)], [], Change.NONE),
        ([(1, 9, 9), (2, 50, 50)], [], Change.LOST_RECORDS),
        ([(1, 4, 10), (2, 50, 50)], [(1, 0, 0)], Change.NONE),  # another producer's transaction was open at the cut
        ([(1, 4, 10), (2, 50, 50)], [(2, 0, 0)], Change.LOST_RECORDS),
        ([(2, 20, 20)], [(1, 0, 0)], Change.OLDER_POSITION),
        ([(2, 11, 11)], [(1, 0, 0)], Change.NONE),
    ],
)
def test_a_position_is_compared_with_every_later_timeline(topic, offsets, change):
    output = Output("a", (10,), timeline="a", offsets_timeline="o")
    assert topic_change(output, "", copied("a", *topic), copied("o", *offsets)) is change


def test_restored_positions_are_older_than_their_topic_and_moved_ones_are_not():
    topic, offsets = copied("a"), copied("o", (1, 0, 0))
    released, _ = with_timelines(Output("a", (10,), offsets_id="o"), topic, offsets)
    moved = Output("a", (10,), timeline="a", offsets_timeline="of another worker group")
    assert [topic_change(each, "", topic, offsets) for each in (released, moved)] == [
        Change.OLDER_POSITION,
        Change.NONE,
    ]


async def test_a_source_stops_if_a_new_leader_lacks_its_records(monkeypatch):
    story, asked = Story("reread"), []

    async def epoch_ends(topic_id, epochs):
        asked.append(epochs)
        return {0: {3: 2, 4: 1}[epochs[0]]}

    monkeypatch.setattr(story.store.lookup, "epoch_ends", epoch_ends)
    for epoch in (3, 4):
        story.topics["t"] = story.store.lookup.state("t")._replace(epochs=(epoch,))
        await read_source(story, story.store)
    story.topics["t"] = story.topics["t"]._replace(epochs=(5,))
    with pytest.raises(PositionStop, match="offsets 1 to 1 of t-0"):
        await read_source(story, story.store)
    assert asked == [{0: 3}, {0: 4}]


@pytest.mark.parametrize(
    ("found", "change"),
    [
        (SourceSystem(2, first_records=(8, 9)), Change.NONE),
        (SourceSystem(2, first_records=(9,)), Change.OTHER_SYSTEM),
        (SourceSystem(2), Change.DOUBTFUL_SYSTEM),
        (SourceSystem(1, position=4, fingerprint=6), Change.NONE),  # edited, or advanced by an earlier release
    ],
)
def test_origins(found, change):
    assert system_change(SourceSystem(1, 3, 5, (7, 8)), found) is change


class Api(Source):
    """Rows with the ids from ``start`` to ``end``. ``clock`` gives them a fetch time."""

    compares_first_records = True
    url, start, end, version, clock, extra = 1, 0, 50, "a", None, ()

    async def read(self, unit, position):
        for at in range(position or self.start, self.end):
            row = {"id": at, "v": self.version, "fetched": self.clock and next(self.clock), **dict(self.extra)}
            yield Record("t", row, position=at + 1)


VOLATILE = {"clock": itertools.count()}


@pytest.mark.parametrize(
    ("first", "steps"),
    [
        (VOLATILE, [({}, "resumes"), ({"url": 2}, "warns"), ({}, "resumes")]),
        (VOLATILE, [({"url": 2, "version": "b"}, "rereads"), ({"version": "c"}, "warns")]),
        (VOLATILE, [({"url": 2, "start": 25}, "warns")]),
        ({}, [({"url": 2, "start": 25}, "warns"), ({"url": 3, "start": 0}, "warns")]),
        ({}, [({"url": 2, "extra": {"x": 1}}, "warns"), ({"url": 3, "extra": {}}, "warns")]),
        ({}, [({"version": "b"}, "warns"), ({"url": 2, "version": "c"}, "warns")]),
        ({}, [({"start": 50}, "warns"), ({}, "resumes"), ({"url": 2}, "warns")]),
    ],
    ids=["page size", "other origin", "volatile start", "start", "fields", "updates", "change feed"],
)
async def test_only_another_origin_is_read_again(first, steps, caplog, monkeypatch):
    api, store = Api(), MemoryOffsetStore()
    monkeypatch.setattr(
        "ottla.connect.tasks.source.task.SourceSystems",
        lambda source, name, _, threads: source_systems.SourceSystems(source, name, api.url, threads),
    )
    for changes, expected in [(first, "rereads"), *steps]:
        vars(api).update(changes)
        caplog.clear()
        has_read = len(store.records) < len(await read_source(api, store))
        assert ("rereads" if has_read else "warns" if caplog.text else "resumes") == expected, changes


def test_an_annotation_is_no_position():
    assert position_of(annotation_value(WRITTEN)) is None


async def test_check_source_fails_a_source_that_does_not_refill_its_topic():
    class Forgetful(Source):
        async def read(self, unit, position):
            if position is None and not has_seen_copy:
                yield Record("t", "a", position=1)
            has_seen_copy.extend(self.inherited_topic_ids)

    has_seen_copy = []
    with pytest.raises(AssertionError, match="after its topics were deleted"):
        await check_source(Forgetful, every=100)
