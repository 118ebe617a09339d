"""The ancestry of a topic against the logs themselves, in random trees of copies."""

from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from ottla.client.cluster.moves import Move, MovedTopic
from ottla.client.cluster.succession import Succession
from ottla.log.model import TopicIdPartition
from ottla.protocol.ancestry import OFFSETS_MAX, PATH_MAX, Ancestry, Descent, Timeline
from ottla.protocol.mirrors import TopicOrigin, ancestry_of


@pytest.mark.parametrize("seed", range(20))
def test_a_position_is_valid_exactly_up_to_the_first_record_that_differs(seed):
    rng, first = Random(seed), ancestry_of("t0", None)
    topics = [(first, [[object() for _ in range(5)]])]
    for number in range(1, PATH_MAX):
        parent, logs = rng.choice(topics)
        logs = [log[: rng.randint(0, len(log))] for log in logs]
        origin = TopicOrigin("c", parent.current.topic_id, tuple(map(len, logs)), generation=len(parent.timelines))
        origin = msgspec.structs.replace(origin, descent=Descent(parent.inherited(), "restore"))
        logs += [[]] * rng.randint(0, 1)
        topics.append((ancestry_of(f"t{number}", origin), [[*log, object(), object()] for log in logs]))
    for read, seen in topics:
        for ancestry, logs in topics:
            for number, (one, other) in enumerate(zip(seen, logs, strict=False)):
                common = sum(a is b for a, b in zip(one, other, strict=False))
                assert min(ancestry.valid_until(read.path(number)[-PATH_MAX:], number), len(one)) == common
    assert ancestry_of("unrelated", None).valid_until(first.path(0), 0) is None


def test_two_promotions_of_one_copy_are_different_timelines():
    def promoted(kind, stamp):
        descent = Descent(ancestry_of("primary", None), kind, stamp)
        return ancestry_of("standby", TopicOrigin("c", "primary", (60,), descent=descent))

    mirrored, drill, failover = promoted("mirror", ""), promoted("drill", "1"), promoted("failover", "2")
    assert failover.valid_until(drill.path(0), 0) == mirrored.valid_until(drill.path(0), 0) == 60
    assert mirrored.valid_until([("primary", 0)], 0) > 60, "a copy is not limited by its last cut"
    assert failover.valid_until(mirrored.path(0), 0) > 60, "a reader of the copy may have gone on after the promotion"


def test_a_copy_inherits_a_bounded_ancestry():
    timelines = tuple(Timeline(f"t/{number}", "switch", (1,) * 10_000) for number in range(1, 20))
    inherited = Ancestry(timelines, ((1,) * 9_999,)).inherited()
    assert inherited.size <= OFFSETS_MAX
    assert inherited.timelines == timelines[-4:]


@pytest.mark.parametrize(
    ("topic_id", "term", "end"), [("a", 0, 40), ("b", 1, 70), ("a", 2, 90), ("recreated", 0, None)]
)
def test_a_client_that_has_missed_terms_goes_back_to_the_lowest_fork(topic_id, term, end):
    forks = {"b/1": 40, "a/2": 70, "b/3": 90}
    later = (Timeline(name, "failover", (fork,), term=term) for term, (name, fork) in enumerate(forks.items(), 1))
    timelines = Succession._timelines_since(SimpleNamespace(_term=term), topic_id, Ancestry((Timeline("a"), *later)), 3)
    move = Move(is_lossless=False, topics={topic_id: MovedTopic("t", "b", timelines)})
    assert move.position(TopicIdPartition(topic_id, 0), 100) == end
