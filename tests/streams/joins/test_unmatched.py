"""Records of a stream-table join that find no row are counted, and the log says when newer rows are the cause."""

from typing import Any

import pytest

from ottla.streams import App
from ottla.streams.runtime.http_server import StreamsMetrics
from ottla.streams.testing import World

DAY = 86_400_000
SHOPS = [f"shop-{number}" for number in range(6)]


def sales(kind: str = "join", *, rekeyed: bool = False, **options: Any) -> App:
    app = App("sales")
    stream = app.stream("sales", key=str, value=str)
    stream = stream.key_by(str, key=str) if rekeyed else stream
    shops = app.table("shops", key=str, value=str, **options)
    getattr(stream, kind)(shops, lambda _, region: region or "nowhere", name="located").to("out")
    return app


def sell(world: World, ago_ms: int = 0, shops: list[str] = SHOPS) -> None:
    for shop in shops * 5:
        world.send("sales", shop, key=shop, timestamp_ms=world.now_ms - ago_ms)


def load(world: World, ago_ms: int = 0, shops: list[str] = SHOPS) -> None:
    for shop in shops:
        world.send("shops", "north", key=shop, timestamp_ms=world.now_ms - ago_ms)


def backfill(world: World) -> None:
    load(world)
    sell(world, DAY)


def stream_first(world: World) -> None:
    sell(world, 2000)
    load(world, 1000)


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [message for message in caplog.messages if "find no row" in message]


@pytest.mark.parametrize("options", [{}, {"rekeyed": True}, {"history": "2d"}, {"ttl": "7d"}], ids=str)
@pytest.mark.parametrize("kind", ["join", "left_join"])
@pytest.mark.parametrize("send", [backfill, stream_first])
def test_rows_that_are_newer_than_the_stream_are_reported_once(
    send: Any, kind: str, options: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    with sales(kind, **options).test(partitions=3) as world:
        send(world)
        assert [region for _, region in world.read("out")] == ["nowhere"] * (30 if kind == "left_join" else 0)
        assert (world.unmatched, world.dropped) == ({"located": 30}, {})
    [message] = warnings(caplog)
    assert message.startswith("located: ")
    assert "global_table=True" in message


@pytest.mark.parametrize("kind", ["join", "left_join"])
@pytest.mark.parametrize("send", [backfill, stream_first])
def test_a_global_table_gives_all_matches(send: Any, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    world = sales(kind, global_table=True).test(partitions=3)
    send(world)
    with world:
        assert [region for _, region in world.read("out")] == ["north"] * 30
        assert world.unmatched == {}
    assert warnings(caplog) == []


@pytest.mark.parametrize("options", [{}, {"history": "2d"}, {"global_table": True}], ids=str)
@pytest.mark.parametrize("kind", ["join", "left_join"])
def test_keys_without_a_row_are_only_counted(
    kind: str, options: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    world = sales(kind, **options).test()
    load(world, 2000, SHOPS[:4])
    sell(world, 1000)
    load(world, 0, [*SHOPS[:4], "another"])  # newer and unread, but not of the missed keys
    with world:
        world.advance("1m")
        load(world)  # the missed keys get their rows only now
        assert (world.unmatched, world.dropped) == ({"located": 10}, {})
        metrics = StreamsMetrics("sales", world._engine, lambda: 0)
        [metric] = [each for each in metrics.collect() if each.name == "ottla_streams_unmatched"]
        assert [(each.labels["step"], each.value) for each in metric.samples] == [("located", 10)]
        world.crash()
        assert world.unmatched == {"located": 10}
    assert warnings(caplog) == []


def test_a_backfill_is_reported_although_other_keys_match(caplog: pytest.LogCaptureFixture) -> None:
    with sales().test() as world:
        load(world, 2 * DAY, SHOPS[:3])
        load(world, 0, SHOPS[3:])
        sell(world, DAY)
        assert world.unmatched == {"located": 15}
    assert len(warnings(caplog)) == 1


def test_a_table_that_is_loaded_after_the_stream_was_handled_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    with sales().test() as world:
        sell(world)
        world.advance("1m")
        load(world)
        assert world.unmatched == {"located": 30}
    assert len(warnings(caplog)) == 1


def test_a_backfill_before_the_first_version_of_a_row_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    with sales(history="2d").test() as world:
        load(world)
        world.advance("1s")
        sell(world, DAY)
        assert world.unmatched == {"located": 30}
    assert len(warnings(caplog)) == 1
