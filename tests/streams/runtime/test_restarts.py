"""Event time and periodic functions go on after a restart."""

import asyncio
from functools import partial

import pytest

import ottla.client as ottla
from ottla.client.testing import cluster
from ottla.streams import App, tumbling
from ottla.streams.registry.times import RegistryPeriods
from ottla.streams.runtime.schedules import LastPeriod, Schedule, Scheduler
from ottla.streams.simulation.group import VirtualLoop
from ottla.streams.simulation.memory import MemoryPeriods
from tests.client.time_limit import limited
from tests.helpers.polling import until
from tests.streams.queries.serving import working

DAY_MS = 86_400_000


def restart(world, down_s, meanwhile=lambda: None):
    run = world._loop.run_until_complete
    run(world._stop())
    run(asyncio.sleep(down_s / 2))
    meanwhile()
    run(asyncio.sleep(down_s / 2))
    run(world._start())


# --- event time ------------------------------------------------------------------------------------------------------


def timed(rekeyed):
    app = App("timed", idle="10s")
    stream = app.stream("in", key=str, value=str)
    stream = stream.key_by(str, key=str) if rekeyed else stream
    stream.window(tumbling("1m", grace=0)).count("minutes").final().to("windows")
    stream.count("counts", ttl="1m")
    store = app.store("none", key=str, value=int)
    stream.process(lambda record, _: [record.at("1m")], store, on_time=lambda *_: [1]).to("timers")
    return app


def finished(world):
    world.advance("3m")
    keys = sorted(key for key, _ in world.read("windows"))
    assert sorted(key for key, _ in world.read("timers")) == keys
    assert not dict(world.items("counts")).keys() & keys
    return "".join(keys)


@pytest.mark.parametrize("down_s", [30, 30 * 86_400])
@pytest.mark.parametrize("partition", [0, 1])
@pytest.mark.parametrize("rekeyed", [False, True])
def test_records_that_came_during_a_stop_are_handled_before_the_clock_closes_their_windows(rekeyed, partition, down_s):
    with timed(rekeyed).test(partitions=2) as world:
        world.send("in", "a", key="a", partition=0)
        world.advance("1s")
        restart(world, down_s, lambda: world.send("in", "b", key="b", partition=partition))
        assert (finished(world), world.dropped) == ("ab", {})


@pytest.mark.parametrize("rekeyed", [False, True])
def test_a_ttl_that_a_release_adds_works_without_another_record(rekeyed):
    def release(ttl):
        app = App("added", idle="10s")
        stream = app.stream("in", key=str, value=str)
        (stream.key_by(str, key=str) if rekeyed else stream).count("counts", ttl=ttl)
        return app

    with release(None).test(partitions=2) as world:
        world.send("in", "a", key="a")
        world.advance("1h")
        world._app = release("1m")
        restart(world, 30)
        world.advance("30s")
        assert world.items("counts") == [("a", 1)]
        world.advance("2m")
        assert world.items("counts") == []


def test_a_quiet_partition_that_follows_the_clock_does_not_keep_the_rows_of_a_table():
    app = App("rows", idle="10s")
    app.stream("orders", key=str, value=int).join(app.table("prices", key=str, value=int, ttl="1m"), max)
    with app.test(partitions=2) as world:
        world.send("prices", 1, key="a", partition=0)
        world.send("orders", 1, key="d", partition=1)
        world.advance("2m")
        assert world.items("prices") == []


# --- periodic functions ----------------------------------------------------------------------------------------------


def beating(calls, lasts_s=0, period="1m"):
    app = App("beat")
    app.stream("in").for_each(print)

    @app.every(period, once=True)
    async def beat():
        calls.append(round(asyncio.get_running_loop().time()))
        await asyncio.sleep(lasts_s)

    return app


@pytest.mark.parametrize(("down_s", "expected"), [(2, [60, 120]), (20, [60, 130]), (600, [60, 710, 720])])
def test_a_period_that_began_during_a_stop_has_one_call(down_s, expected, caplog):
    with beating(calls := []).test() as world:
        world.advance("110s")
        restart(world, down_s)
        world.advance("30s")
    assert calls == expected
    assert ("Periods without a call of their own: 9" in caplog.text) == (down_s == 600)


def test_failovers_neither_repeat_nor_skip_a_period(seed):
    with beating(calls := [], lasts_s=20).test(workers=3, partitions=3, seed=seed) as world:
        for _ in range(50):
            world.advance("13s")
            world.crash()
    assert [second // 60 for second in calls][:10] == list(range(1, 11))


@pytest.mark.parametrize(("lasts_s", "expected"), [(2, [60]), (30, [60, 66])])
def test_a_stop_lets_a_short_call_end_and_hands_a_long_one_over(lasts_s, expected):
    with beating(calls := [], lasts_s).test() as world:
        world.advance("61s")
        restart(world, 2)
        world.advance("40s")
    assert calls == expected


def test_a_call_that_a_kill_interrupts_is_logged_and_not_repeated(caplog):
    with beating(calls := [], 30).test() as world:
        world.advance("61s")
        world.crash()
        world.advance("70s")
    assert calls == [60, 120]
    assert caplog.text.count("has not ended") == 1


def test_a_release_can_change_the_period():
    with beating(calls := []).test() as world:
        world.advance("70s")
        world._app = beating(calls, period="5m")
        restart(world, 2)
        world.advance("9m")
    assert calls == [60, 300, 600]


@pytest.mark.parametrize(("once", "workers"), [(False, 1), (True, 1), (True, 2)])
def test_timers_that_wake_early_and_two_chosen_workers_call_once(once, workers):
    def now_ms():
        return int(loop.time() * 990)  # slower than the timers

    async def run():
        schedules = [
            Schedule(partial(lambda found: found.append(now_ms() // 1000), each), 1000, once) for each in calls
        ]
        schedulers = [Scheduler(schedules, MemoryPeriods(stored), now_ms, lambda: True) for _ in range(workers)]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*(run for each in schedulers for run in each.runs())), 5.5)

    loop, calls, stored = VirtualLoop(), ([], []), {}
    loop.run_until_complete(run())
    loop.close()
    assert calls == ([1, 2, 3, 4, 5],) * 2


# --- the worker registry ---------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1) as running:
        yield running


@pytest.mark.slow
@limited
async def test_only_one_claim_of_a_period_wins_and_compaction_would_keep_it(servers):
    async with ottla.connect(servers) as client, RegistryPeriods(client, "race") as one:
        first, second = (LastPeriod(1, 60_000, "running", name) for name in "ab")
        async with RegistryPeriods(client, "race") as other:
            assert [await each.read("beat") for each in (one, other)] == [None, None]
            assert await one.replace("beat", first) == await other.replace("beat", second) == first
        async with client.consumer("race-roster", value=dict) as consumer:
            assert [record.value async for record in consumer.read_to_end()][-1]["worker"] == "a"


@pytest.mark.slow
@pytest.mark.parametrize("start_ms", [0, 1 << 50], ids=["missed", "wrong-clock"])
@limited
async def test_a_worker_without_stores_continues_at_the_stored_period(servers, tmp_path, start_ms):
    app = beating(calls := [], period="100ms" if start_ms else "365d")
    name = app.schedules[0].name
    async with ottla.connect(servers) as client, RegistryPeriods(client, "beat") as periods:
        await client.cluster.topic("in", auto_create=True)
        last = await periods.read(name)
        await periods.replace(name, LastPeriod(last.version + 1 if last else 1, start_ms, "ended", "old"))
        async with working(app, servers, tmp_path):
            await until(lambda: calls)
        assert 0 < (await periods.read(name)).start_ms < 1 << 50
