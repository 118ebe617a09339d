"""The decision table of sinks: where a sink begins if its destination, its group and its topic disagree."""

import json
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from ottla.connect import Checkpoint, Strategy
from ottla.connect.checkpoints import LOST, CheckpointUpdate
from ottla.connect.model import Batch, Record
from ottla.connect.tasks.sink import legacy
from ottla.connect.tasks.sink.checkpoints import choose, next_checkpoint, with_record_ids
from ottla.connect.tasks.sink.decision import STOPS, Commit, Decision, Facts, Log, Rule, Traits, decide
from ottla.connect.tasks.sink.resolution import accepting, explained, warnings
from ottla.protocol.ancestry import Ancestry, Descent, Position, Timeline
from ottla.protocol.mirrors import TopicOrigin, ancestry_of

OWN = Checkpoint("t", 0, 0, "id", "0", "copy", "there", "")
STORES = Traits(Strategy.STORED_CHECKPOINT)
FOLLOWS = STORES._replace(follows_recreated_topics=True)
IDS = Traits(Strategy.RECORD_IDS)
# These two are of release 0.5.0, as are all checkpoints without a path.
RESTORED = {"origin": TopicOrigin("c", "old", forks=(60,), time_ms=1), "own": replace(OWN, history="1")}
FAILED_BACK = {
    "origin": TopicOrigin("c", "standby", forks=(90,), generation=2, time_ms=1, replaced=((60, 80),)),
    "own": replace(OWN, history="2.x"),
}


def at(offset, *path, **changes):
    return replace(OWN, offset=offset, position=Position(path) if path else None, **changes)


def committed(offset, written=None, *path):
    return Commit(offset, written, partitions=1, checkpoint=at(0, *path))


def facts(stored=None, commit=Commit(), *, traits=STORES, own=OWN, start=10, origin=None, **log):  # noqa: B008
    found = Facts(traits, own, Log(start, 100, ancestry_of(own.topic_id, origin), origin, **log), commit)
    return found._replace(stored=stored and legacy.with_path(found, stored))


def copied(*forks, kind="restore"):
    """The topic "id" after copies of "first" at these offsets."""
    earlier = (Timeline(f"copy/{n}", kind, (it,), is_lossless=kind == "switch") for n, it in enumerate(forks[:-1], 1))
    descent = Descent(Ancestry((Timeline("first"), *earlier)), kind)
    origin = TopicOrigin("c", "copy", forks[-1:], generation=len(forks), is_planned=kind == "switch", descent=descent)
    return {"origin": origin, "own": replace(OWN, history=str(len(forks)))}


FIRST = ("first", 0)
IN_TERM_3 = {
    "origin": TopicOrigin("c", "id", forks=(90,), generation=3, time_ms=1),
    "own": replace(OWN, topic_id="standby", history="3"),
}

CASES = [
    (Rule.CHECKPOINT, 50, facts(at(50, FIRST), **copied(50, 70, 70, 80, 90))),
    (Rule.FORKED, 40, facts(at(50, FIRST), **copied(50, 70, 40, 80, 90))),
    (Rule.FORKED, 30, facts(at(50, FIRST, ("sibling/1", 30)), **copied(60))),
    (Rule.CHECKPOINT, 30, facts(at(30, FIRST, ("sibling/1", 30)), **copied(60))),
    (Rule.FORKED, 40, facts(at(50, topic_id="first"), **copied(40, 70, 90))),
    (Rule.FORKED, 30, facts(at(30, FIRST, ("sibling/1", 30), epoch=1, abandoned=(("first", 50),)), **copied(60))),
    (Rule.CHECKPOINT, 30, facts(at(30, FIRST, ("sibling/1", 30), epoch=1, abandoned=(("first", 50),)), **copied(30))),
    (Rule.CHECKPOINT, 30, facts(at(30, ("id", 0), epoch=1), committed(50, 50, ("id", 0)))),  # nothing was restored
    (Rule.DRILL, 70, facts(at(45, ("id", 0), ("b/1", 40), epoch=1, drill_fork=40), committed(70, 70, ("id", 0)))),
    (Rule.RECREATED, 10, facts(at(50, ("old", 0)), traits=FOLLOWS, **copied(60, kind="switch"))),
    (Rule.OTHER_TOPIC, 10, facts(at(50, ("stand-in", 0)), traits=FOLLOWS, **copied(60))),
    (Rule.OTHER_TOPIC, 20, facts(at(50, ("stand-in", 0), epoch=1), committed(20, 20), **copied(60))),
    (Rule.TRUNCATED, 30, facts(at(50), truncation=30)),
    (Rule.TRUNCATED, 30, facts(at(70, FIRST), truncation=30, **copied(60))),
    (Rule.TRUNCATED, 30, facts(None, committed(50), traits=IDS, truncation=30)),
    (Rule.CHECKPOINT, 30, facts(at(30), truncation=30)),
    (Rule.PARTIAL, 40, facts(at(50), Commit(20, move="id"), floor=40)),
    (Rule.CHECKPOINT, 50, facts(at(50), committed(50, 50), **IN_TERM_3)),
    (Rule.FORKED, 40, facts(at(50), committed(40, 40), **IN_TERM_3)),
    (Rule.CHECKPOINT, 50, facts(at(50, topic_id="standby", history="1", drill_fork=50))),
    (Rule.DRILL, 50, facts(at(70, topic_id="standby", history="1", drill_fork=50), committed(40, 40))),
    (Rule.DRILL, 60, facts(at(70, topic_id="standby", history="1", drill_fork=50), committed(60, 60))),
    (Rule.MOVED, 20, facts(at(50), Commit(20, move="id"))),
    (Rule.MOVED, 30, facts(at(50, output_end=30), Commit(10))),
    (Rule.CHECKPOINT, 50, facts(at(50), Commit(20, move="before a restore"))),
    (Rule.RECREATED, 10, facts(at(50, topic_id="old"), traits=FOLLOWS)),
    (Rule.OTHER_TOPIC, 10, facts(at(50, topic_id="old"))),
    (Rule.OTHER_TOPIC, 10, facts(at(50, topic_id="first restore", history="1"), committed(55, 50), **RESTORED)),
    (Rule.CHECKPOINT, 60, facts(at(60, topic_id="old"), **RESTORED)),
    (Rule.FORKED, 60, facts(at(61, topic_id="old"), **RESTORED)),
    (Rule.FORKED, 50, facts(at(50, topic_id="old", partial_end=61), **RESTORED)),
    (Rule.FORKED, 40, facts(at(70, topic_id="old", output_end=40), **RESTORED)),
    (Rule.FORKED, 60, facts(at(70), Commit(60), **FAILED_BACK)),
    (Rule.FORKED, 60, facts(at(70), committed(90, 90), **FAILED_BACK)),  # it had another destination meanwhile
    (Rule.CHECKPOINT, 50, facts(at(50), Commit(60), **FAILED_BACK)),
    (Rule.CHECKPOINT, 90, facts(at(90, topic_id="standby", history="1"), **FAILED_BACK)),
    (Rule.FORKED, 60, facts(at(70, history=""), Commit(60), **FAILED_BACK)),
    (Rule.CHECKPOINT, 70, facts(at(70, history=""), Commit(70, 70), **FAILED_BACK)),
    (Rule.UNKNOWN_OWNER, 10, facts(at(50, topic_id=""))),
    (Rule.UNKNOWN_OWNER, 10, facts(at(50, owner=""), own=at(0, transforms="mask"))),
    (Rule.CHECKPOINT, 50, facts(at(50, owner=""), Commit(adopt="id"), own=at(0, transforms="mask"))),
    (Rule.NEW, 10, facts()),
    (Rule.DELETED, 10, facts(traits=STORES._replace(needs_all_records=True))),
    (Rule.LOST, 0, facts(None, committed(50, 50), start=0)),
    (Rule.SHORTENED, 10, facts(None, committed(50, 50))),
    (Rule.SHORTENED, 10, facts(at(LOST), committed(50, 50))),
    (Rule.GROUP, 50, facts(None, Commit(50))),
    (Rule.GROUP, 50, facts(None, committed(50), traits=IDS, **RESTORED)),
    (Rule.SKIPPED, 70, facts(at(50), Commit(70))),
    (Rule.CHECKPOINT, 50, facts(at(50), Commit(20))),
    (Rule.CHECKPOINT, 39, facts(at(39), committed(50, 40))),
    (Rule.CHECKPOINT, 50, facts(at(40), committed(50, 40))),
    (Rule.CHECKPOINT, 51, facts(at(51), committed(50, 40))),
    (Rule.CHECKPOINT, 40, facts(at(40), committed(50))),
    (Rule.CHECKPOINT, 100, facts(at(100))),
    (Rule.TRUNCATED, 10, facts(at(101))),
    (Rule.TRUNCATED, 10, facts(at(50), Commit(stop=Decision(Rule.TRUNCATED, 10, 50)))),
    (Rule.CHECKPOINT, 10, facts(at(10))),
    (Rule.DELETED, 10, facts(at(9))),
    (Rule.DELETED, 10, facts(is_added=True)),
]


@pytest.mark.parametrize(("rule", "offset", "given"), CASES)
def test_the_decision(rule, offset, given):
    found = decide(given)
    assert (found.rule, found.offset, found.is_accepted) == (rule, offset, False)


def test_the_reference_and_the_cases_have_each_rule():
    page = (Path(__file__).parents[3] / "docs/internals/connect.md").read_text()
    rows = re.findall(
        r"(?m)^\| `(\w+)` \|.*\| (\w+)[^|]*\|$", page.partition("## Where a sink begins")[2].partition("\n## ")[0]
    )
    assert [(name, action == "stops") for name, action in rows] == [(rule, rule in STOPS) for rule in Rule]
    assert {rule for rule, *_ in CASES} == {*Rule}


@pytest.mark.parametrize("given", [given for rule, _, given in CASES if rule in STOPS])
def test_an_accepted_stop_continues_once_and_skips_no_more_than_it_said(given):
    stop = decide(given)
    assert all(explained(("t", 0), stop))
    given = given._replace(commit=Commit.of(*accepting({0: replace(given.commit, stop=stop)})[0].encoded()))
    assert decide(given) == replace(stop, is_accepted=True)
    assert not decide(given._replace(log=given.log._replace(start=stop.offset + 1))).is_accepted
    new = next_checkpoint(given, stop)
    if given.stored is not None:
        assert new.epoch - given.stored.epoch == (stop.rule is not Rule.DELETED), "repeated offsets get other names"
    again = decide(given._replace(commit=committed(stop.offset, new.offset), stored=new))
    assert (again.rule, again.offset) == (Rule.CHECKPOINT, stop.offset)


@pytest.mark.parametrize("older", [0, 30])
def test_a_newer_backup_after_an_older_one_stops_a_sink_once(older):
    given = facts(at(70, FIRST), start=0, **copied(older))
    rewound = next_checkpoint(given, decide(given))
    given = given._replace(stored=rewound)
    restarted = next_checkpoint(given, decide(given))
    newer = copied(60) | {"own": at(0, topic_id="second", history="1")}
    given = facts(restarted, start=0, **newer)
    assert (stop := decide(given)) == Decision(Rule.FORKED, older, 60)
    assert decide(given._replace(stored=next_checkpoint(given, stop))).rule is Rule.CHECKPOINT


def test_the_stops_of_the_last_release_are_read():
    stops = (json.dumps({"stop": {"rule": rule, "offset": 1}}) for rule in ("unknown_history", "beyond_end"))
    assert [Commit.of(0, each).stop.rule for each in stops] == [Rule.OTHER_TOPIC, Rule.TRUNCATED]


@pytest.mark.parametrize(
    ("changes", "is_own"),
    [
        ({"transforms": "mask", "destination": "elsewhere"}, True),
        ({"owner": "former name"}, True),
        ({"owner": "second", "transforms": "router"}, False),
        ({"owner": "second", "destination": "another table"}, False),
        ({"owner": "", "transforms": None}, True),
    ],
)
def test_a_renamed_sink_differs_from_a_second_one(changes, is_own):
    assert (choose(facts(), [at(50, **changes)]) is not None) == is_own


def with_ids(earlier=None, **more):
    given = facts(commit=Commit(5, partitions=1, checkpoint=earlier), traits=IDS, **more)
    noted = earlier and legacy.checkpoint_of_ids(given, ())
    return with_record_ids(given, next_checkpoint(given, decide(given)), noted)


def id_of(checkpoint, offset, time_ms=7):
    batch = Batch([record := Record("t", partition=0, offset=offset, timestamp_ms=time_ms)])
    batch.checkpoints = [CheckpointUpdate(None, checkpoint)]
    return batch.record_id(record)


def test_a_record_keeps_its_id_and_no_other_record_gets_it():
    first = with_ids(own=at(0, topic_id="first"))
    others = with_ids(), with_ids(own=at(0, topic_id="first", destination="a second sink's"))
    assert len({id_of(first, 5), id_of(first, 5, time_ms=8), *(id_of(each, 5) for each in others)}) == 4
    assert id_of(with_ids(first, own=at(0, topic_id="first", destination="changed")), 5) == id_of(first, 5)
    for earlier in (first, None):  # a sink needs no earlier checkpoint
        new = with_ids(earlier, **copied(60, 70, 50, 80, 90))
        assert [id_of(new, offset) == id_of(first, offset) for offset in (49, 50)] == [True, False]


def test_records_keep_the_ids_that_an_earlier_release_has_given_them():
    assert id_of(with_ids(at(0, history="")), 99) == "t-0-99"
    upgraded = with_ids(at(0, id_suffixes=((0, "abc"),)))
    for each in (upgraded, with_ids(upgraded)):
        assert [id_of(each, 99), id_of(each, 100).endswith("abc")] == ["t-0-99-abc", False]
    restored = with_ids(at(0, topic_id="old", id_suffixes=((0, "abc"),)), **RESTORED)
    assert [id_of(restored, offset).endswith("abc") for offset in (59, 60)] == [True, False]


@pytest.mark.parametrize(("kind", "count"), [("switch", 0), ("restore", 1)])
def test_a_sink_without_checkpoints_reports_only_a_copy_that_may_have_lost_records(kind, count):
    given = facts(None, Commit(50, partitions=1, checkpoint=at(0, FIRST)), traits=IDS, **copied(60, 70, kind=kind))
    assert ["restored" in each for each in warnings(given, decide(given))] == [True] * count
