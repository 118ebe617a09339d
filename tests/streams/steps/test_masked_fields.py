"""A field that a step has masked or dropped reaches no dead letter, log or error of a later step."""

import logging
import traceback
from typing import Any

import pytest

from ottla.streams import App, StepFailed, tumbling

MARKER = "4111-secret"


def masked(value: dict[str, Any], *_: object) -> dict[str, Any]:
    return {"n": value["n"]}


def quoting(value: object) -> None:
    raise ValueError(value)


async def quoting_later(value: object) -> None:
    raise ValueError(value)


def source(app: App) -> Any:
    return app.stream("in", key=str, value=dict)


def table(app: App, topic: str = "in", **options: Any) -> Any:
    return app.table(topic, key=str, value=dict, **options)


MASKS = {
    "map": lambda app: source(app).map(masked),
    "flat_map": lambda app: source(app).flat_map(lambda value: [masked(value)]),
    "for_each": lambda app: source(app).for_each(lambda value: value.pop("card")),
    "process": lambda app: source(app).process(lambda record: [masked(record.value)]),
    "process with a store": lambda app: source(app).process(
        lambda record, _: [masked(record.value)], app.store("seen", key=str, value=int)
    ),
    "then a filter and a merge": lambda app: source(app).map(masked).filter(bool).merge(),
    "behind a repartition topic": lambda app: (
        source(app).key_by(lambda _: "k", key=str).reduce("last", lambda _, new: new, value=dict).map(masked)
    ),
    "behind a window": lambda app: (
        source(app).window(tumbling("1m", grace=0)).reduce("last", lambda _, new: new, value=dict).final().map(masked)
    ),
    "join with a table": lambda app: source(app).join(table(app, "other"), masked),
    "join with a global table": lambda app: source(app).join(table(app, "other", global_table=True), masked),
    "join of streams": lambda app: source(app).join(
        app.stream("other", key=str, value=dict), masked, within="1h", grace=0
    ),
    "map of a table": lambda app: table(app).map(masked).changes(),
    "join of tables": lambda app: table(app).join(table(app, "other"), masked).changes(),
}
FAILURES = {
    "function": lambda stream: stream.map(quoting),
    "call": lambda stream: stream.map(quoting_later),
    "output": lambda stream: stream.to("out", value=str),
}


def play(app: App) -> list[Any]:
    with app.test() as world:
        if "other" in (*app.graph.topics, *app.graph.global_tables):
            world.send("other", {"n": 0}, key="k")
        for _ in range(2):
            world.send("in", {"n": 1234, "card": MARKER}, key="k")
            world.advance("10m")
        return world.records(app.dead_letters) if app.on_error == "dead_letter" else []


@pytest.mark.parametrize("failure", FAILURES.values(), ids=FAILURES)
@pytest.mark.parametrize("mask", MASKS.values(), ids=MASKS)
def test_a_dead_letter_has_what_reached_its_step(mask: Any, failure: Any, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "ottla.streams")
    failure(mask(app := App("masks", on_error="dead_letter")))
    dead_letters = play(app)
    assert {each.value for each in dead_letters} == {b'{"n":1234}'}
    assert MARKER not in f"{dead_letters} {caplog.text}"


def test_a_skipped_record_and_a_stop_reveal_no_masked_field(caplog: pytest.LogCaptureFixture) -> None:
    skipping, stopping = App("skips", on_error="skip"), App("stops")
    for app in (skipping, stopping):
        source(app).map(masked).map(quoting)
    play(skipping)
    with pytest.raises(StepFailed, match="1234") as stop:
        play(stopping)
    assert "1234" in caplog.text
    assert MARKER not in f"{traceback.format_exception(stop.value)} {caplog.text}"


def test_a_step_behind_only_a_filter_keeps_the_input_record() -> None:
    source(app := App("whole", on_error="dead_letter")).filter(bool).map(quoting)
    dead_letter = play(app)[0]
    assert MARKER.encode() in dead_letter.value
    assert "ottla.streams.incomplete" not in dict(dead_letter.headers)
