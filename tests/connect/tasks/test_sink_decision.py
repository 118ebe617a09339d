"""The decision table of sinks: where a sink begins if its destination, its group and its topic disagree."""

import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from ottla.client.cluster.origins import continues
from ottla.connect import Checkpoint, Strategy
from ottla.connect.checkpoints import LOST
from ottla.connect.tasks.sink import decision
from ottla.connect.tasks.sink.decision import ALL, STOPS, Commit, Decision, Log, Rule, Traits
from ottla.connect.tasks.sink.resolution import accepting, explained, warnings
from ottla.protocol.mirrors import TopicOrigin
from ottla.protocol.sites import Site

OWN = Checkpoint("t", 0, 0, "id", "0", "copy", "there", "")
STORES = Traits(Strategy.STORED_CHECKPOINT)
IDS = Traits(Strategy.RECORD_IDS)
RESTORED = {"origin": TopicOrigin("c", "old", forks=(60,)), "own": replace(OWN, history="1")}
FAILED_BACK = {
    "origin": TopicOrigin("c", "standby", forks=(90,), generation=2, replaced=((60, 80),)),
    "own": replace(OWN, history="2.x"),
}


def at(offset, **changes):
    return replace(OWN, offset=offset, **changes)


def committed(offset, written=None):
    return Commit(offset, written, partitions=1, checkpoint=OWN)


def facts(stored=None, commit=Commit(), *, traits=STORES, own=OWN, start=10, **log):  # noqa: B008
    return traits, own, Log(start, 100, **log), commit, stored


def in_term_3(failover_term, generation=3):
    """A sink that has last run in term 0."""
    origin = TopicOrigin("c", "id", forks=(90,), generation=generation)
    own = replace(OWN, topic_id="standby", history=str(generation), term=3)
    return {"origin": origin, "own": own, "site": Site(term=3, failover_term=failover_term)}


CASES = [
    (Rule.CHECKPOINT, 50, facts(at(50), committed(40, 40), **in_term_3(0))),
    (Rule.CHECKPOINT, 50, facts(at(50), committed(50, 50), **in_term_3(1))),
    (Rule.FORKED, 40, facts(at(50), committed(40, 40), **in_term_3(1))),
    (Rule.FORKED, 40, facts(at(50), committed(40, 40), **in_term_3(0, generation=4))),  # also restored
    (Rule.CHECKPOINT, 50, facts(at(50, topic_id="standby", history="1", drill_fork=50))),
    (Rule.DRILL, 50, facts(at(70, topic_id="standby", history="1", drill_fork=50), committed(40, 40))),
    (Rule.DRILL, 60, facts(at(70, topic_id="standby", history="1", drill_fork=50), committed(60, 60))),
    (Rule.MOVED, 20, facts(at(50), Commit(20, move="id"))),
    (Rule.MOVED, 30, facts(at(50, output_end=30), Commit(10))),
    (Rule.CHECKPOINT, 50, facts(at(50), Commit(20, move="before a restore"))),
    (Rule.RECREATED, 10, facts(at(50, topic_id="old"), traits=STORES._replace(follows_recreated_topics=True))),
    (Rule.OTHER_TOPIC, 10, facts(at(50, topic_id="old"))),
    (Rule.UNKNOWN_HISTORY, 50, facts(at(50, topic_id="first restore", history="1"), committed(55, 50), **RESTORED)),
    (Rule.UNKNOWN_HISTORY, 20, facts(at(50, topic_id="created meanwhile"), committed(20, 20), **RESTORED)),
    (Rule.UNKNOWN_HISTORY, 60, facts(at(70, topic_id="old", history="2.x"), **RESTORED)),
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
    (Rule.LOST, 10, facts(None, committed(50, 50))),
    (Rule.LOST, 10, facts(at(LOST), committed(50, 50))),
    (Rule.GROUP, 50, facts(None, Commit(50))),
    (Rule.GROUP, 50, facts(at(50, topic_id="old", partial_end=ALL), committed(50), traits=IDS, **RESTORED)),
    (Rule.SKIPPED, 70, facts(at(50), Commit(70))),
    (Rule.CHECKPOINT, 50, facts(at(50), Commit(20))),
    (Rule.CHECKPOINT, 39, facts(at(39), committed(50, 40))),
    (Rule.CHECKPOINT, 50, facts(at(40), committed(50, 40))),
    (Rule.CHECKPOINT, 51, facts(at(51), committed(50, 40))),
    (Rule.CHECKPOINT, 40, facts(at(40), committed(50))),
    (Rule.CHECKPOINT, 100, facts(at(100))),
    (Rule.BEYOND_END, 10, facts(at(101))),
    (Rule.BEYOND_END, 10, facts(at(50), Commit(stop=Decision(Rule.BEYOND_END, 10, 50)))),
    (Rule.CHECKPOINT, 10, facts(at(10))),
    (Rule.DELETED, 10, facts(at(9))),
    (Rule.DELETED, 10, facts(is_added=True)),
]


@pytest.mark.parametrize(("rule", "offset", "given"), CASES)
def test_the_decision(rule, offset, given):
    found = decision.decide(*given)
    assert (found.rule, found.offset, found.is_accepted) == (rule, offset, False)


def test_the_reference_and_the_cases_have_each_rule():
    page = (Path(__file__).parents[3] / "docs/reference/checkpoints.md").read_text()
    rows = re.findall(
        r"(?m)^\| `(\w+)` \|.*\| (\w+)[^|]*\|$", page.partition("## The decision")[2].partition("\n## ")[0]
    )
    assert [(name, action == "stops") for name, action in rows] == [(rule, rule in STOPS) for rule in Rule]
    assert {rule for rule, *_ in CASES} == {*Rule}


@pytest.mark.parametrize("given", [given for rule, _, given in CASES if rule in STOPS])
def test_an_accepted_stop_continues_once_and_skips_no_more_than_it_said(given):
    traits, own, log, commit, stored = given
    stop = decision.decide(*given)
    assert all(explained(("t", 0), stop))
    commit = Commit.of(*accepting({0: replace(commit, stop=stop)})[0].encoded())
    assert decision.decide(traits, own, log, commit, stored) == replace(stop, is_accepted=True)
    assert not decision.decide(traits, own, log._replace(start=stop.offset + 1), commit, stored).is_accepted
    new = decision.next_checkpoint(traits, own, log, commit, stored, stop)
    assert new.epoch == (stop.rule is not Rule.DELETED), "offsets that are written again get other names"
    again = decision.decide(traits, own, log, committed(stop.offset, new.offset), new)
    assert (again.rule, again.offset) == (Rule.CHECKPOINT, stop.offset)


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
    assert (decision.choose(OWN, Log(0, 100), Commit(), [at(50, **changes)]) is not None) == is_own


def test_record_ids_change_only_with_the_history():
    def suffixes(stored=None, **more):
        given = facts(stored and replace(stored, partial_end=ALL), traits=IDS, **more)
        return decision.next_checkpoint(*given, decision.decide(*given)).id_suffixes

    first = suffixes(own=at(0, topic_id="old"))
    assert len({first, suffixes(), suffixes(own=at(0, destination="a second sink's"))}) == 3
    assert suffixes(at(0, id_suffixes=first, destination="before a change")) == first
    assert suffixes(at(0, history="")) == ((0, ""),), "an earlier release had none"
    kept, new = suffixes(at(0, topic_id="old", id_suffixes=first), **RESTORED)
    assert (kept, new[0], new[1] == kept[1]) == (first[0], 60, False)
    assert suffixes(**RESTORED) == (kept, new), "also for a renamed sink"


@pytest.mark.parametrize(("switches", "restores"), [(1, 0), (3, 0), (1, 1), (3, 1)])
def test_switches_do_not_hide_the_warning_of_a_restore(switches, restores):
    origin = TopicOrigin("c", "primary", forks=(90,), generation=switches + restores, is_planned=True)
    own = replace(OWN, topic_id="standby", history=str(origin.generation), term=switches)
    log = Log(0, 100, origin, site=Site(term=switches))
    said = warnings(own, log, committed(50), at(50, partial_end=ALL), Decision(Rule.GROUP, 50), is_stored=False)
    assert ["restored" in each for each in said] == [True] * restores


def test_a_position_is_valid_in_a_copy_of_its_topic_up_to_the_fork_offset():
    origin = TopicOrigin("cluster", "original", forks=(100,))
    assert [continues(origin, "original", 0, offset) for offset in (99, 100, 101)] == [True, True, False]
    assert [continues(origin, "original", 1, offset) for offset in (0, 1)] == [True, False]
    assert not continues(origin, "another", 0, 99)
    assert not continues(None, "original", 0, 99)
