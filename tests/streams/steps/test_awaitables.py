"""An awaitable that a function returns is awaited, or stops the worker. It is never taken for a value."""

import asyncio
from collections.abc import Callable, Generator
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.streams import App, Collect, StepFailed, session, tumbling, until

pytestmark = pytest.mark.filterwarnings("error")  # such as "never awaited"


async def later(result: Any) -> Any:
    await asyncio.sleep(0.01)
    return result


class Awaitable:
    def __init__(self, result: Any) -> None:
        self._result = result

    def __await__(self) -> Generator[Any, None, Any]:
        return later(self._result).__await__()


class Wrapper:
    def __init__(self, function: Callable[[Any], Any]) -> None:
        self._function = function

    def __call__(self, value: Any) -> Any:
        return later(self._function(value))


async def forgetful(function: Callable[[Any], Any], value: Any) -> Any:
    return later(function(value))


FORMS = {
    "lambda": lambda function: lambda value: later(function(value)),
    "partial": lambda function: partial(lambda _, value: later(function(value)), None),
    "object": Wrapper,
    "task": lambda function: lambda value: asyncio.ensure_future(later(function(value))),
    "awaitable": lambda function: lambda value: Awaitable(function(value)),
    "forgotten await": lambda function: partial(forgetful, function),
    "sometimes": lambda function: lambda value: later(function(value)) if "3" in str(value) else function(value),
}


@pytest.mark.parametrize("form", FORMS)
def test_each_step_without_a_store_awaits_and_keeps_the_order(form: str) -> None:
    app, waiting = App("waits"), FORMS[form]
    numbers = app.stream("in", value=int).filter(waiting(lambda number: number != 3))
    numbers = numbers.flat_map(waiting(lambda number: [number, number + 30])).map(waiting(lambda number: number + 1))
    numbers.key_by(waiting(str)).process(waiting(lambda record: [-record.value])).to("out")
    with app.test() as world:
        for number in range(6):
            world.send("in", number)
        assert world.read("out") == [(str(each), -each) for first in (1, 2, 3, 5, 6) for each in (first, first + 30)]


@pytest.mark.parametrize("options", [{}, {"threads": 2}, {"concurrency": 1, "timeout": "1s", "attempts": 2}])
@pytest.mark.parametrize("seed", range(3))
def test_no_record_is_committed_before_its_effect(options: Any, seed: int) -> None:
    saved = set()

    async def save(number: int) -> None:
        saved.add(await later(number))

    app = App("saves")
    app.stream("in", value=int).for_each(lambda number: save(number), **options)
    with app.test(seed=seed) as world:
        for number in range(20):
            world.send("in", number)
        if "threads" not in options:
            world.crash()
        world.advance("1s")
    assert saved == set(range(20))


def test_on_error_applies_to_what_is_awaited_between_a_store_and_a_window() -> None:
    async def check(count: int) -> int:
        return await later(count + 0 // (count - 2))

    app = App("errors", on_error="skip")
    counts = app.stream("in", key=str, value=int).count("n").map(lambda count: check(count), name="check")
    counts.window(tumbling("1m", grace=0)).agg("all", counts=Collect()).final().to("out")
    with app.test() as world:
        for minute in (-9, -9, -9, -8, 0):
            world.send("in", 1, key="a", timestamp_ms=world.now_ms + minute * 60_000)
        assert world.read("out") == [("a", {"counts": [1, 3]}), ("a", {"counts": [4]})]
        assert world.dropped == {("check", "skipped"): 1}


def numbers(app: App, topic: str = "in", **options: Any) -> Any:
    return app.stream(topic, key=str, value=int, **options)


def table(app: App, topic: str = "in", **options: Any) -> Any:
    return app.table(topic, key=str, value=int, **options)


def store(app: App) -> Any:
    return app.store("s", key=str, value=int)


SYNCHRONOUS_CALLBACKS: dict[str, Callable[[App, Any], Any]] = {
    "time": lambda app, f: numbers(app, time=f),
    "codec": lambda app, f: app.stream("in", value=SimpleNamespace(encode=bytes, decode=f)),
    "until": lambda app, f: numbers(app).window(until(f, grace=0)).count("s"),
    "reduce": lambda app, f: numbers(app).reduce("s", f, value=int),
    "aggregate": lambda app, f: numbers(app).aggregate("s", int, f),
    "initial": lambda app, f: numbers(app).aggregate("s", f, max, value=int),
    "merge": lambda app, f: numbers(app).window(session(gap="10s", grace="1m")).aggregate("s", int, max, merge=f),
    "field": lambda app, f: numbers(app).agg("s", all=Collect(f)),
    "top": lambda app, f: numbers(app).window(tumbling("1s", grace=0)).count("s").top("t", 1, by=f),
    "process": lambda app, f: numbers(app).process(f, store(app)),
    "timer": lambda app, f: numbers(app).process(lambda record, _: [record.at("1s")], store(app), on_time=f),
    "several results": lambda app, f: numbers(app).flat_map(lambda _: [f(), f()]),
    "stream with table": lambda app, f: numbers(app).join(table(app, "other"), f),
    "stream with stream": lambda app, f: numbers(app).join(numbers(app, "other"), f, within="1m", grace=0),
    "without a match": lambda app, f: numbers(app).left_join(numbers(app, "empty"), f, within="1s", grace=0),
    "table with table": lambda app, f: table(app).join(table(app, "other"), f),
    "on": lambda app, f: numbers(app).join(table(app, "other", global_table=True), max, on=f),
    "foreign key": lambda app, f: table(app).join(table(app, "other", global_table=True), max, on=f),
    "filter of a table": lambda app, f: table(app).filter(f),
    "map of a table": lambda app, f: table(app).map(f),
    "group_by": lambda app, f: table(app).group_by(f, key=str).count("s"),
    "subtract": lambda app, f: table(app).group_by(lambda _: "all", key=str).aggregate("s", int, max, f),
    "on_error": lambda app, f: numbers(app).map(lambda _: 1 // 0, on_error=f),
}


@pytest.mark.parametrize("callback", SYNCHRONOUS_CALLBACKS)
def test_an_awaitable_from_a_synchronous_callback_stops_the_worker_despite_on_error(callback: str) -> None:
    app = App("refuses", on_error="skip", idle="10s")
    SYNCHRONOUS_CALLBACKS[callback](app, lambda *_: later(1))
    with app.test() as world:
        for key in "ab":
            world.send("other", 1, key=key)
        for key, second in (("b", 0), ("a", 0), ("a", 16), ("a", 8)):
            world.send("in", second, key=key, timestamp_ms=world.now_ms + second * 1000)
        with pytest.raises(StepFailed, match=r"awaitable later, which cannot be awaited here.*\s+.*in a map"):
            world.advance("5m")


@pytest.mark.parametrize("callback", ["stream with table", "stream with stream", "table with table", "on", "field"])
def test_an_asynchronous_function_is_refused_at_once_as_a_synchronous_callback(callback: str) -> None:
    with pytest.raises(ConfigError, match="needs a plain function"):
        SYNCHRONOUS_CALLBACKS[callback](App("refuses"), later)
