"""The world of ``app.test()``: several workers, what a test can see, and the rules of a cluster."""

import random
from collections import Counter
from datetime import UTC, datetime

import pytest

from ottla.client import ConfigError, OttlaError
from ottla.client.serializers import FunctionCodec
from ottla.streams import App, Record, StepFailed, tumbling
from ottla.streams.runtime.http_server import StreamsMetrics
from ottla.streams.testing import BEGAN_MS


def words() -> App:
    app = App("words", on_error="skip")
    lines = app.stream("lines", value=str).map(lambda line: line if line != "bad" else 1 // 0, name="check")
    lines.flat_map(str.split).key_by(str.lower, key=str).count("counts").to("counted")
    return app


@pytest.mark.parametrize("seed", range(5))
def test_workers_share_the_tasks_and_crashes_move_them(seed: int) -> None:
    rng, expected, owners = random.Random(seed), Counter[str](), set()
    with words().test(partitions=3, workers=3, batch=rng.choice((1, 5, 100)), seed=seed) as world:
        for round_ in range(8):
            for _ in range(10):
                line = rng.choices("abcdefg", k=3)
                expected.update(line)
                world.send("lines", " ".join(line))
            world.send("lines", "bad")
            if round_ % 2:
                world.advance("10ms")
            world.crash()
            shares = [frozenset(member.engine.tasks) for member in world._group.members]
            assert [len(share) for share in shares] == [2, 2, 2]
            assert len(frozenset().union(*shares)) == 6
            owners.add(frozenset(shares))
        assert len(owners) > 1
        found = world.read("counted")
        assert sorted(found) == sorted((word, n + 1) for word, count in expected.items() for n in range(count))
        assert world.items("counts") == sorted(expected.items())
        assert (world.get("counts", "a"), world.get("counts", "z", 0)) == (expected["a"], 0)
        assert world.dropped == {("check", "skipped"): 8}


@pytest.mark.parametrize("seed", range(5))
def test_workers_without_state_lose_no_record(seed: int) -> None:
    app = App("copies")
    app.stream("in", value=int).to("out")
    with app.test(partitions=4, workers=2, seed=seed) as world:
        for number in range(100):
            world.send("in", number)
            if number % 20 == 0:
                world.crash()
        assert {value for _, value in world.read("out")} == set(range(100))


def test_a_test_sees_whole_records_windows_and_timers() -> None:
    app = App("seen")
    clicks = app.stream("clicks", key=str, value=int)
    clicks.to("copies")
    clicks.window(tumbling("1h", grace=0)).count("views").final().to("views")
    seen = app.store("seen", key=str, value=int)
    clicks.process(lambda click, _: [click.at("30m")], seen, on_time=lambda click, _: [1]).to("later")
    start = datetime(2030, 5, 1, tzinfo=UTC)
    start_ms = int(start.timestamp()) * 1000
    with app.test(partitions=3, start=start) as world:
        assert world.now_ms == start_ms != BEGAN_MS
        world.send("clicks", 7, key="a", headers=(("h", b"1"),), partition=2)
        assert world.records("copies")[0][:5] == ("a", 7, start_ms, (("h", b"1"),), "copies")
        assert world.records("clicks", key=str, value=int) == [Record("a", 7, start_ms, (("h", b"1"),), "clicks", 2, 0)]
        assert [tuple(window)[1:4] for window in world.windows("views", "a")] == [(1, start_ms, start_ms + 3_600_000)]
        assert len(world.timers("seen", "a")) == 1
        assert world.read("copies") == [("a", 7)]
        with pytest.raises(OttlaError, match="has no store absent"):
            world.get("absent", "a")
    assert not app.query_services


def test_state_is_read_back_from_its_bytes_without_a_crash() -> None:
    app = App("lossy")
    names = app.store("names", key=str, value=FunctionCodec(lambda name: name.lower().encode(), bytes.decode))

    def swap(record, names):
        yield names.get(record.key, "")
        names[record.key] = record.value

    app.stream("in", key=str, value=str).process(swap, names).to("out")
    with app.test() as world:
        for name, before in (("Ann", ""), ("Bob", "ann")):
            world.send("in", name, key="k")
            assert world.read("out") == [("k", before)]


@pytest.mark.parametrize(
    "wrong", [{"workers": 0}, {"batch": 0}, {"partitions": "3"}, {"start": "soon"}, {"topics": {"a": {"size": 1}}}]
)
def test_wrong_options_are_refused(wrong) -> None:
    with pytest.raises(ConfigError):
        words().test(**wrong)


# --- the rules of a cluster: see also test_world_and_cluster ---------------------------------------------------------


def test_a_time_far_ahead_of_the_clock_gets_a_hint(caplog: pytest.LogCaptureFixture) -> None:
    app = App("ahead")
    app.stream("in", value=int).to("out")
    with app.test() as world:  # as released tests do
        for _ in range(2):
            world.send("in", 1, timestamp_ms=1_800_000_000_000)
        assert world.read("out") == [(None, 1)] * 2
    [hint] = [message for message in caplog.messages if "would refuse" in message]
    assert hint.endswith("clock is at 2026-01-01T00:00:00Z. Use world.now_ms, or app.test(start=1800000000000).")
    with app.test(start=BEGAN_MS) as world, pytest.raises(OttlaError, match="too far in the future") as refused:
        world.send("in", 1, timestamp_ms=1_800_000_000_000)
    assert "app.test(start=1800000000000)" in refused.value.hint
    with app.test(start=1_800_000_000_000) as world:
        world.send("in", 1, timestamp_ms=1_800_000_060_000)
        assert [record[2:4] for record in world.records("out")] == [(1_800_000_060_000, ())]


def test_replaced_timestamps_are_counted_and_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    app = App("devices")
    app.stream("in", value=int, time=int).to("out")
    with app.test() as world:
        for time_ms in (BEGAN_MS * 2, BEGAN_MS, BEGAN_MS * 3):
            world.send("in", time_ms)
        assert len(world.read("out")) == 3
        page = StreamsMetrics("devices", world._engine, lambda: 0).page().decode()
    assert 'ottla_streams_restamped_total{app="devices",step="to out"} 2.0' in page
    logged, total = caplog.messages
    assert total == "to out replaced more timestamps. Total: 2."
    assert f"to out: the topic does not accept the timestamp {BEGAN_MS * 2} of a result of in-0 at offset 0" in logged


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"key": "x" * 2_000_000}, "RecordTooLarge.*over the limit of 1048588"),
        ({"headers": (("name", 7),)}, "header value is int"),
        ({"timestamp_ms": None}, "the event time is None"),
        ({"key": None}, "the topic out is compacted"),
    ],
)
def test_a_result_that_its_topic_refuses_is_an_error_of_its_record(change, error: str) -> None:
    app = App("refused")
    records = app.stream("in", key=str, value=int)
    records.process(lambda record: [record._replace(**change) if record.value else record]).to("out")
    with app.test(topics={"out": {"cleanup.policy": "compact"}}) as world:
        for value in (0, 1, 0):
            world.send("in", value, key="a")
        with pytest.raises(StepFailed, match=f"to out failed for the record in-0 at offset 1: .*{error}"):
            world.read("out")
        assert not world._topics.logs["out", 0]
