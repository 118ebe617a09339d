"""With many topics, the handlers work in short steps, build only the rows of a page, and lose no row."""

from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from ottla.broker.diagnosis.rules import diagnose
from ottla.broker.http.rest.cluster_metrics import ClusterSample, SamplePair, build_sample
from ottla.broker.http.rest.context import ListQuery, PartQuery, part_of
from ottla.broker.http.rest.topics import list_topics
from ottla.protocol.nodes import KafkaMetricsResponse
from tests.cli.cluster.descriptions import three, topic
from tests.helpers.calls import counted_calls, counted_lines
from tests.helpers.diagnosis import observation

pytestmark = pytest.mark.slow

NAMES = [f"t{number:05}" for number in range(8_000)]
OFFLINE = SimpleNamespace(leader=None, under_replicated=True, replicas=(1,))
IMAGE: Any = SimpleNamespace(
    topics={name: SimpleNamespace(name=name, partitions=(OFFLINE,), replication_factor=1, configs={}) for name in NAMES}
)
SIZES = {f'topic="{name}"': number for number, name in enumerate(NAMES)}
RESPONSES = {1: KafkaMetricsResponse({"kafka_log_log_size": SIZES})}


def in_short_steps(work: Coroutine[Any, Any, Any]) -> Any:
    """Return the result of a coroutine that waits for nothing but its next turn. No turn may do a third of the work."""
    steps = []
    while True:
        with counted_lines() as lines:
            try:
                work.send(None)
                done = None
            except StopIteration as stopped:
                done = stopped
        steps.append(lines.total())
        if done is not None:
            assert max(steps) < sum(steps) / 3
            return done.value


def context_with(sample: ClusterSample) -> Any:
    async def nothing() -> None:
        pass

    async def last_two() -> SamplePair:
        return SamplePair(None, sample)

    around = SimpleNamespace(try_catch_up=nothing, image=lambda: IMAGE, metrics=SimpleNamespace(last_two=last_two))
    around.has_quorum = lambda: True
    return SimpleNamespace(around=around, may_see=lambda *_: True)


def test_the_largest_topics_are_found_in_short_steps() -> None:
    context = context_with(in_short_steps(build_sample(RESPONSES, 0.0)))
    listed = in_short_steps(list_topics(context, ListQuery(sort="-lag", limit=2)))
    assert (listed.total, len(listed.topics)) == (len(NAMES), 2)


async def test_only_the_rows_of_the_page_are_built() -> None:
    context = context_with(await build_sample(RESPONSES, 0.0))
    with counted_calls() as calls:
        listed = await list_topics(context, ListQuery(sort="-bytes", limit=2))
    assert [row.topic for row in listed.topics] == NAMES[:-3:-1]
    assert calls["_row"] == 2


def test_only_the_problems_that_are_shown_are_examined() -> None:
    offline = topic((), replicas=(3,), leader=None)
    seen = observation(three(), (msgspec.structs.replace(offline, name=name) for name in NAMES))
    seen.topics.few_replicas.clear()
    with counted_lines() as lines:
        (finding,) = diagnose(seen)
    assert finding.facts["count"] == len(NAMES)
    assert lines.total() < len(NAMES)


@pytest.mark.parametrize(("after", "page"), [("b", ["d"]), ("c", ["d"]), ("e", [])])
def test_a_list_continues_after_a_row_that_was_deleted(after: str, page: list[str]) -> None:
    assert part_of(["a", "b", "d"], PartQuery(after=after), str, ())[0] == page
