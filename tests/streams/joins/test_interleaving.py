"""Interleaved inputs are joined in large batches, with the results of one record at a time."""

import asyncio
from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from ottla.streams import App, tumbling
from ottla.streams.runtime import task
from ottla.streams.steps.plain import PlainStep
from ottla.streams.testing import BEGAN_MS

FIRST_MS = BEGAN_MS - 86_400_000
TEXT: dict[str, Any] = {"key": str, "value": str}


def pair(one: str | None, other: str | None) -> str:
    if one is not None and one.endswith("13") and len(one) == 3:
        raise ValueError(one)
    return f"{one}+{other}"


def rekeyed(stream: Any) -> Any:
    return stream.key_by(lambda value: value[-1], **TEXT)


def windowed(stream: Any) -> Any:
    return stream.window(tumbling("300ms", grace=0)).reduce("all", pair, value=str).final()


def with_origin(record: Any) -> list[str]:
    return [f"{record.value} of {record.topic} at {record.offset}"]


def is_even(value: str) -> bool:
    return int(value[1:]) % 2 == 0


def halves(stream: Any) -> Any:
    return stream.filter(is_even).outer_join(
        stream.filter(lambda value: not is_even(value)), pair, within="20ms", grace=0
    )


def waits_at_times(value: str) -> Any:
    return asyncio.sleep(0.001, is_even(value)) if value.endswith("30") else is_even(value)


SHAPES: dict[str, Callable[[Callable[[str], Any], Callable[..., Any]], Any]] = {
    "outer": lambda s, t: s("a").outer_join(s("b"), pair, within="10ms", grace="5ms").process(with_origin),
    "table": lambda s, t: s("a").left_join(t("b"), pair),
    "inner": lambda s, t: s("a").filter(is_even).join(s("b"), pair, within="20ms", grace=0),
    "in windows": lambda s, t: s("a").outer_join(s("b"), pair, window=tumbling("20ms", grace=0)),
    "then a window": lambda s, t: windowed(s("a").left_join(s("b"), pair, within="10ms", grace=0)),
    "then a table": lambda s, t: s("a").left_join(s("b"), pair, within="10ms", grace=0).left_join(t("c"), pair),
    "then a key": lambda s, t: windowed(rekeyed(s("a").left_join(s("b"), pair, within="10ms", grace=0))),
    "repartitioned": lambda s, t: rekeyed(s("a")).outer_join(
        rekeyed(s("b")), pair, within="20ms", grace=0, name="both"
    ),
    "half repartitioned": lambda s, t: rekeyed(s("a")).left_join(s("b"), pair, within="20ms", grace=0, name="both"),
    "three streams": lambda s, t: (
        s("a")
        .left_join(s("b"), pair, within="9ms", grace=0)
        .reduce("last", max, value=str)
        .left_join(s("c"), pair, within="9ms", grace=0, name="more")
    ),
    "one topic": lambda s, t: halves(s("a")),
    "two tables": lambda s, t: windowed(s("a").join(t("b").filter(is_even), pair).left_join(t("c"), pair)),
    "repartitioned table": lambda s, t: rekeyed(s("a")).left_join(rekeyed(s("b")).table("t"), pair, name="both"),
    "ttl": lambda s, t: s("a").left_join(t("b", ttl="30ms"), pair),
    "ttl, then a window": lambda s, t: windowed(s("a").left_join(t("b", ttl="30ms"), pair)),
    "history": lambda s, t: s("a").left_join(t("b", history="10ms"), pair),
    "history after a join": lambda s, t: (
        s("a").join(s("b"), pair, within="9ms", grace=0).join(t("c", history="9ms"), pair)
    ),
    "a call before a join": lambda s, t: s("a").filter(waits_at_times).left_join(s("b"), pair, within="20ms", grace=0),
    "a call before a lookup": lambda s, t: s("a").filter(waits_at_times).left_join(t("b"), pair),
}
shapes = pytest.mark.parametrize(
    "shape", [pytest.param(name, marks=[pytest.mark.slow] * (at > 1)) for at, name in enumerate(SHAPES)]
)


def results(shape: str, seed: int, count: int, batch: int, *, is_steady: bool = False) -> Any:
    """Return the outputs and the drops for random input, which unless it ``is_steady`` has gaps and late records."""
    rng, app = Random(seed), App("shop", on_error="skip")
    disorder = rng.choice((0, "8ms"))
    SHAPES[shape](
        lambda topic: app.stream(topic, disorder=disorder, **TEXT),
        lambda topic, **options: app.table(topic, **TEXT, **options),
    ).to("out")
    topics, time_ms = [topic for topic in "abc" if topic in app.graph.topics], FIRST_MS
    with app.test(seed=seed, batch=batch) as world:
        for number in range(count):
            topic = topics[number % len(topics)] if is_steady else rng.choice(topics)
            time_ms += 1 if is_steady else rng.choice((0, 0, 1, 2, 3, 5, 40))
            late_ms = 0 if is_steady else rng.choice((0, 0, 0, 0, 4, 15, 60))
            value = None if topic in app.graph.tables and rng.random() < 0.2 else f"{topic}{number}"
            world.send(topic, value, key=str(rng.randrange(4)), timestamp_ms=time_ms - late_ms)
        return [(each.key, each.value, each.timestamp_ms, each.headers) for each in world.records("out")], world.dropped


@shapes
def test_runs_give_the_results_of_single_records(shape: str, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    found = results(shape, seed, 150, 1_000)
    monkeypatch.setattr(task, "RECORDS_MAX", 1)
    assert found == results(shape, seed, 150, 1_000)
    monkeypatch.setattr(task, "plan_runs", lambda *_: None)
    outputs, dropped = results(shape, seed, 150, 1_000)
    order: Any = sorted if shape == "three streams" else list  # of results that one record makes due in two joins
    assert (order(found[0]), found[1]) == (order(outputs), dropped)


@shapes
def test_no_step_gets_tiny_batches(shape: str, monkeypatch: pytest.MonkeyPatch) -> None:
    batches, call = Counter[str](), PlainStep._results
    monkeypatch.setattr(PlainStep, "_results", lambda step, *given: batches.update([step.name]) or call(step, *given))
    assert results(shape, 0, 900, 3, is_steady=True)[0]
    assert max(batches.values()) < 60, batches
