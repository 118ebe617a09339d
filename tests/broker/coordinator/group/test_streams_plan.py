"""The plan of an application: the numbers of partitions of its internal topics, and refused topologies."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from ottla.broker.coordinator.group.streams.topology import ConfiguredTopology, make_plan
from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.streams_groups import (
    INCORRECTLY_PARTITIONED_TOPICS,
    MISSING_INTERNAL_TOPICS,
    CopartitionGroup,
    StreamsTopic,
    Subtopology,
    Topology,
)

from .streams_worker import WORD_COUNT, WORDS, Worker
from .worlds import GROUP, World, topic_id

LEFT, RIGHT, STORE = StreamsTopic("left"), StreamsTopic("right"), StreamsTopic("store")
JOIN = Topology(
    0,
    (
        Subtopology("0", ("a",), ("left",)),
        Subtopology("1", ("b",), ("right",)),
        Subtopology("2", (), (), (LEFT, RIGHT), (STORE,), (CopartitionGroup((), (0, 1)),)),
    ),
)


def plan(topology: Topology, **topics: int) -> ConfiguredTopology:
    present = {name: (topic_id(name), partitions) for name, partitions in topics.items()}
    return make_plan(topology, present.get)


def created(found: ConfiguredTopology) -> dict[str, int]:
    return {topic.name: topic.partitions for topic in found.missing}


def test_topics_that_are_joined_get_as_many_partitions_as_the_largest() -> None:
    found = plan(JOIN, a=2, b=5)
    assert found.problem is not None
    assert (found.problem.code, found.tasks) == (MISSING_INTERNAL_TOPICS, {})
    assert created(found) == {"left": 5, "right": 5, "store": 5}
    ready = plan(JOIN, a=2, b=5, left=5, right=5, store=5)
    assert (ready.problem, ready.tasks, ready.stateful) == (None, {"0": 2, "1": 5, "2": 5}, {"2"})


def test_a_source_that_is_joined_decides() -> None:
    joined = Subtopology("2", ("c",), (), (LEFT,), (STORE,), (CopartitionGroup((0,), (0,)),))
    topology = Topology(0, (JOIN.subtopologies[0], joined))
    assert created(plan(topology, a=2, c=3)) == {"left": 3, "store": 3}


def test_a_repartition_topic_can_feed_the_next_one() -> None:
    chain = Topology(
        0,
        (
            Subtopology("0", (), ("right",), (LEFT,)),
            Subtopology("1", ("a",), ("left",)),
            Subtopology("2", (), (), (RIGHT,)),
        ),
    )
    assert created(plan(chain, a=4)) == {"left": 4, "right": 4}


def test_a_number_that_the_application_gives_is_kept() -> None:
    fixed = Topology(0, (*JOIN.subtopologies[:1], Subtopology("2", (), (), (replace(LEFT, partitions=7),), (STORE,))))
    assert created(plan(fixed, a=2)) == {"left": 7, "store": 7}


@pytest.mark.parametrize(
    ("topology", "topics", "message"),
    [
        (WORD_COUNT, {"lines": 2, WORDS.name: 3}, f"{WORDS.name} has 3 partitions, but it needs 2"),
        (JOIN, {"a": 2, "b": 2, "store": 1}, "store has 1 partitions, but it needs 2"),
        (
            Topology(0, (Subtopology("0", ("a", "b"), copartition_groups=(CopartitionGroup((0, 1)),)),)),
            {"a": 2, "b": 3},
            "a has 2, b has 3",
        ),
        (
            Topology(
                0,
                (
                    JOIN.subtopologies[0],
                    Subtopology("2", ("c",), (), (replace(LEFT, partitions=7),), (), (CopartitionGroup((0,), (0,)),)),
                ),
            ),
            {"a": 2, "c": 3},
            "left has 7 partitions",
        ),
    ],
)
def test_wrong_numbers_of_partitions_are_named(topology: Topology, topics: dict[str, int], message: str) -> None:
    problem = plan(topology, **topics).problem
    assert problem is not None
    assert problem.code == INCORRECTLY_PARTITIONED_TOPICS
    assert message in problem.detail


def test_a_loop_without_a_source_is_refused() -> None:
    loop = Topology(0, (Subtopology("0", (), ("right",), (LEFT,)), Subtopology("1", (), ("left",), (RIGHT,))))
    with pytest.raises(ApiError, match="left, right") as refused:
        plan(loop)
    assert refused.value.error is ErrorCode.STREAMS_INVALID_TOPOLOGY


def part(**changes: Any) -> Callable[[Any], None]:
    """Change the first subtopology of a request."""

    def change(request: Any) -> None:
        first, *others = WORD_COUNT.subtopologies
        request.topology = Topology(0, (replace(first, **changes), *others))

    return change


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda request: setattr(request, "member_id", ""), ErrorCode.INVALID_REQUEST),
        (lambda request: setattr(request, "topology", None), ErrorCode.INVALID_REQUEST),
        (lambda request: setattr(request, "rebalance_timeout_ms", None), ErrorCode.INVALID_REQUEST),
        (lambda request: setattr(request, "standby_tasks", None), ErrorCode.INVALID_REQUEST),
        (lambda request: setattr(request, "member_epoch", 3), ErrorCode.INVALID_REQUEST),
        (lambda request: setattr(request, "topology", Topology(0, ())), ErrorCode.STREAMS_INVALID_TOPOLOGY),
        (part(source_topics=()), ErrorCode.STREAMS_INVALID_TOPOLOGY),
        (part(source_topics=("__consumer_offsets",)), ErrorCode.STREAMS_INVALID_TOPOLOGY),
        (part(source_topics=("a b",)), ErrorCode.STREAMS_INVALID_TOPOLOGY),
        (part(subtopology_id="1"), ErrorCode.STREAMS_INVALID_TOPOLOGY),
        (part(state_changelog_topics=(StreamsTopic("store", 3),)), ErrorCode.STREAMS_INVALID_TOPOLOGY),
        (part(copartition_groups=(CopartitionGroup((1,)),)), ErrorCode.STREAMS_INVALID_TOPOLOGY),
    ],
)
def test_invalid_fields_of_a_joining_member_are_refused(change: Callable[[Any], None], error: ErrorCode) -> None:
    here = World()
    request = Worker(here, "a").request()
    change(request)
    assert here.ask(request) is error
    assert GROUP not in here.shard.groups
