"""A window states its grace period, and a record that misses it is kept with the period that it would have needed."""

import pytest
from aiohttp import ClientSession

from ottla.client import ConfigError, TopicNotFound, connect
from ottla.client.testing import cluster
from ottla.streams import App, calendar, hopping, session, sliding, tumbling, until
from ottla.streams.testing import BEGAN_MS
from ottla.streams.tools.dead_letters import retry
from tests.client.time_limit import limited
from tests.helpers.polling import until as until_true
from tests.streams.queries.serving import working

from .timed_records import PAST_MS, send

KINDS = {
    "tumbling": lambda **grace: tumbling("10s", **grace),
    "hopping": lambda **grace: hopping("10m", every="5s", **grace),
    "sliding": lambda **grace: sliding("10s", **grace),
    "session": lambda **grace: session(gap="10s", **grace),
    "until": lambda **grace: until(lambda _: PAST_MS + 20_000, **grace),
    "calendar": lambda **grace: calendar("day", **grace),
}


def counting(kind, time=None, **options):
    app = App("late")
    stream = app.stream("in", key=str, value=str, time=time).map(str.upper)
    stream = stream.key_by(str, key=str, value=str if kind == "until" else None)
    if kind == "join":
        one, other = (app.stream(topic, key=str, value=str, time=time) for topic in ("in", "in"))
        one.join(other.filter(lambda _: False), max, within="10s", name="counts", **options)
    else:
        stream.window(KINDS[kind](**options)).count("counts").final().to("out")
    return app


def late_letters(kind, grace):
    with counting(kind, grace=grace).test() as world:
        for record in ((2 * 86_400_000, "a", "new"), (1_000, "a", "old")):
            send(world, record)
            world.advance("1s")
        return [each for each in world.records("dlq.streams-late") if each.timestamp_ms == PAST_MS + 1_000]


@pytest.mark.parametrize("kind", [*KINDS, "join"])
def test_a_grace_period_is_required(kind):
    with pytest.raises(ConfigError, match="needs a grace period"):
        counting(kind)


@pytest.mark.parametrize("kind", [*KINDS, "join"])
def test_a_dead_letter_has_the_value_and_the_shortest_grace_period_that_includes_it(kind):
    [letter] = late_letters(kind, "1s")
    assert b"old" in letter.value.lower()
    grace_ms = int(dict(letter.headers)["ottla.streams.grace"])
    assert [len(late_letters(kind, f"{period_ms}ms")) for period_ms in (grace_ms - 1, grace_ms)] == [1, 0]


@pytest.mark.parametrize("kind", [*KINDS, "join"])
def test_a_dead_letter_names_the_record_that_moved_the_watermark(kind):
    [letter] = late_letters(kind, "1s")
    assert [value for name, value in letter.headers if name == "ottla.streams.moved.by"] == [b"in:0:0"]
    assert dict(letter.headers)["__streams.errors.message"].endswith(b"the record in:0:0 had moved the watermark")


@pytest.mark.parametrize("rekeyed", [False, True])
def test_only_dead_letters_have_the_header_of_that_record(rekeyed):
    app = App("late")
    stream = app.stream("in", key=str, value=str)
    stream = stream.repartition() if rekeyed else stream
    stream.window(tumbling("10s", grace=0)).count("counts")
    stream.to("out")
    with app.test() as world:
        for record in ((1_000, "a", "x"), (60_000, "a", "x"), (2_000, "a", "x"), (90_000, "a", "x"), (3_000, "a", "x")):
            send(world, record)
            world.advance("1s")
        assert [each.headers for each in world.records("out")] == [()] * 5
        movers = [dict(each.headers)["ottla.streams.moved.by"] for each in world.records("dlq.streams-late")]
        assert movers == [b"in:0:1", b"in:0:3"]


@pytest.mark.parametrize("kind", [*KINDS, "join"])
@pytest.mark.parametrize("time_ms", [BEGAN_MS * 1000, BEGAN_MS * 10**6, 2_085_978_496_000], ids=["us", "ns", "2036"])
def test_a_time_far_in_the_future_is_a_dead_letter(kind, time_ms):
    with counting(kind, time=int, grace="1s").test() as world:
        world.send("in", str(time_ms), key="a")
        letters = world.records("dlq.streams-late")
        assert len(letters) == 1
        assert str(time_ms).encode() in letters[0].value
        headers = dict(letters[0].headers)
        assert headers["__streams.errors.exception"] == b"FutureRecord"
        assert (b"microseconds" in headers["__streams.errors.message"]) == (time_ms > 10**14)
        assert [reason for _, reason in world.dropped] == ["future"]


def test_a_record_without_a_key_is_kept():
    app = App("late")
    app.stream("in", key=str, value=str).count("counts")
    with app.test() as world:
        world.send("in", "tea")
        assert world.read("dlq.streams-late", value=str) == [(None, "tea")]


@pytest.mark.slow
@limited
async def test_a_worker_starts_only_if_it_can_keep_late_records_and_the_api_counts_them(tmp_path):
    async def late():
        async with session.get(f"http://{next(iter(servers))}/v1/streams/late") as response:
            return (await response.json()).get("late_records")

    app = App("late")
    app.stream("in", key=str, value=str).window(tumbling("10s", grace=0)).count("counts")
    with cluster(auto_create_topics_enable=False) as servers:
        async with (
            connect(servers) as client,
            client.producer(key=str, value=str) as producer,
            ClientSession() as session,
        ):
            await client.admin.create_topic("in", 1)
            with pytest.raises(TopicNotFound, match=r"ottla topic create dlq\.streams-late"):
                await app.serve(",".join(servers), data=str(tmp_path))
            await client.admin.create_topic(app.dead_letters)
            await producer.send_columns(
                "in", ["x"] * 3, ["a"] * 3, timestamps_ms=[PAST_MS + it for it in (25_000, 1, 10_000)]
            )
            async with working(app, servers, tmp_path):
                [found] = await until_true(late, interval_s=0.2)
            assert (found["step"], found["records"], found["grace_ms"]) == ("counts", 2, 15_001)
            assert 'grace="16s"' in found["text"]
            assert await retry(client, app) == (0, 0), "a retry leaves late records alone"
