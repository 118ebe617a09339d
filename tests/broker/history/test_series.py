"""Series are stored in tiers, survive restarts and damage, and show what is unknown as unknown."""

import errno
import math
import random
from pathlib import Path
from typing import get_args

import pytest

from ottla.broker.history import store as store_module, tiers
from ottla.broker.history.frames import key_of
from ottla.broker.history.sampler import NodeGauges, ReaderSample, Sampler
from ottla.broker.history.tiers import DAY_S, HOUR_S, NODE, TOPIC, WEEK_S
from ottla.broker.metrics.node_metrics import Metrics
from ottla.broker.metrics.topic_traffic import TopicStats, is_user_topic
from ottla.log.environment.storage import SystemStorage
from ottla.protocol.history import EventKind

from .recording import MIDNIGHT_S, Recording, query

NAN = math.nan
EVENT_KINDS = get_args(EventKind)


async def test_every_tier_equals_the_samples_despite_restarts(tmp_path: Path, seed: int) -> None:
    rng, node, ledger = random.Random(seed), Recording(tmp_path), {}
    end_s = 2 * HOUR_S + 5 * rng.randrange(720)
    time_s = 5 * rng.randrange(720)
    while time_s < end_s:
        rate, lag = ledger[time_s] = rng.choice([0, 0, 7, rng.randrange(1000)]), rng.choice([3, rng.randrange(10**9)])
        await node.add(time_s, {"t": (rate, 0, 0)} if rate else {}, {"g": (lag, 0, 0, 0)})
        time_s += 5
        if rng.random() < 0.01:
            time_s += rng.choice([0, 5, 100, 700, 2_000])
            node.restart()
    for step_s in (30, 60, 600, 1_800, 3_600):
        rates = query([node], 0, 3 * HOUR_S, "topic", "t", step_s).series["bytes_in"]
        lags = query([node], 0, 3 * HOUR_S, "group", "g", step_s).series["lag"]
        for index, (rate, lag) in enumerate(zip(rates, lags, strict=True)):
            known = [values for at_s, values in ledger.items() if at_s // step_s == index]
            assert lag == max((it[1] for it in known), default=None), (step_s, index)
            assert rate == (pytest.approx(sum(it[0] for it in known) / len(known), abs=0.01) if known else None)


async def test_any_of_many_topics_is_found_and_unchanged_rows_cost_nothing(tmp_path: Path) -> None:
    node = Recording(tmp_path)
    topics = {f"t{number}": (number + 1, 0, 0) for number in range(3_000)}
    await node.add(0, topics)
    first = node.store.bytes
    await node.add_all(5, 30, topics=topics)
    assert node.store.bytes - first < 1_500
    await node.add(30)
    for number in (0, 1_234, 2_999):
        assert query([node], 0, 40, "topic", f"t{number}").series["bytes_in"] == [*[number + 1] * 6, 0, None]


async def test_a_node_that_was_down_makes_sums_partial(tmp_path: Path) -> None:
    one, two = (Recording(tmp_path / str(number), number, members=2) for number in (1, 2))
    await one.add_all(0, 15, bytes_in=10, cpu=0.5, lag=4, lag_mean=4)
    await two.add(0, bytes_in=1, cpu=0.25, lag=3, lag_mean=3)
    await two.add(10, lag=NAN, lag_mean=NAN, lag_unknown=1)
    found = query([one, two, one], 0, 20)
    assert (found.series["bytes_in"], found.series["cpu"]) == ([11, 10, 10, None], [0.5, 0.5, 0.5, None])
    assert (found.partial, found.series["lag"]) == ([False, True, False, False], [7, 4, 4, None])
    assert found.lag_partial == [False, False, True, False]


async def test_a_group_that_moves_counts_once_and_peaks_stay(tmp_path: Path) -> None:
    one, two = (Recording(tmp_path / str(number), number, members=2) for number in (1, 2))
    for time_s in range(0, 600, 5):
        here, there = (one, two) if time_s < 300 else (two, one)
        await here.add(time_s, groups={"g": (100, 9, 0, 2)}, lag=100, lag_mean=100, cpu=0.9 if time_s == 20 else 0.1)
        await there.add(time_s)
    found = query([one, two], 0, 600, step_s=600).series
    assert (found["lag"], found["cpu"]) == ([100], [0.9])
    assert query([one, two], 0, 600, "group", "g", 600).series == {"lag": [100], "behind_s": [9], "read_per_s": [2]}
    assert query([one, two], 0, 600, "group", "other", 600).series["lag"] == [None]


async def test_an_old_hour_comes_from_a_coarser_tier(tmp_path: Path) -> None:
    node = Recording(tmp_path)
    await node.add_all(120, 240, cpu=0.5)
    await node.add_all(HOUR_S, 6 * HOUR_S, every_s=600)
    found = query([node], 0, 300)
    assert (found.resolution_s, found.series["cpu"]) == (60, [*[None] * 24, *[0.5] * 24, *[None] * 12])


async def test_a_week_is_kept_and_no_more(tmp_path: Path) -> None:
    node = Recording(tmp_path)
    await node.add_all(0, 11 * DAY_S, every_s=HOUR_S, cpu=0.5)
    cpu = query([node], 0, 11 * DAY_S, step_s=3_600).series["cpu"]
    assert (set(cpu[: 2 * 24]), set(cpu[-7 * 24 :])) == ({None}, {0.5})


@pytest.mark.parametrize("jump_s", [400 * DAY_S, -400 * DAY_S])
async def test_a_wrong_clock_deletes_no_week(tmp_path: Path, jump_s: int) -> None:
    node = Recording(tmp_path)
    await node.add_all(0, 4 * DAY_S, every_s=HOUR_S, cpu=0.5)
    node.restart()
    await node.add_all(jump_s, jump_s + 5 * HOUR_S, every_s=600, cpu=0.9)
    node.restart()
    await node.add_all(4 * DAY_S, 5 * DAY_S, every_s=HOUR_S, cpu=0.5)
    assert set(query([node], 0, 5 * DAY_S, step_s=3_600).series["cpu"]) == {0.5}
    assert query([node], 5 * DAY_S - HOUR_S, 5 * DAY_S).series["cpu"][:2] == [0.5, None]


async def test_the_budgets_hold(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    budgets = [sum(kind.budgets) for kind in tiers.KINDS.values()]
    assert sum(budgets) + sum(tiers.budget_of(kind, 0) for kind in EVENT_KINDS) <= 480 * tiers.MB
    monkeypatch.setitem(tiers.KINDS, "topic", TOPIC._replace(budgets=(50_000,) * 4))
    node = Recording(tmp_path)
    for time_s in range(0, 600, 5):
        await node.add(time_s, {f"t{number}": (time_s + 1, 0, 0) for number in range(100)})
    assert 40_000 < sum(path.stat().st_size for path in tmp_path.glob("history/topic.5s.*")) <= 50_000
    assert None not in query([node], 0, 600, "topic", "t1").series["bytes_in"]
    assert WEEK_S // HOUR_S * 3 * 10_000 * TOPIC.row.size < TOPIC.budgets[-1]


async def test_damage_gives_a_gap_and_no_wrong_value(tmp_path: Path, seed: int) -> None:
    rng, node = random.Random(seed), Recording(tmp_path)
    for time_s in range(0, 50, 5):
        await node.add(time_s, {"t": (time_s + 1, 0, 0)})
    [path] = tmp_path.glob("history/topic.5s.*")
    intact = path.read_bytes()
    (tmp_path / "history" / "notes.txt").write_text("no file of the node")
    for position in range(len(intact)):
        path.write_bytes(intact[:position] + bytes([intact[position] ^ rng.randrange(1, 256)]) + intact[position + 1 :])
        found = query([node], 0, 50, "topic", "t").series["bytes_in"]
        assert None in found
        assert all(value in (None, 5 * index + 1) for index, value in enumerate(found))
    assert node.store.errors == 1
    path.write_bytes(intact[:-3])
    node.restart()
    assert (query([node], 0, 50, "topic", "t").series["bytes_in"][-2:], node.store.errors) == ([41, None], 0)


class FullStorage(SystemStorage):
    is_full = False

    def open(self, path: Path, *, create: bool = False):
        if self.is_full:
            with path.open("ab") as file:
                file.write(b"a part")
            raise OSError(errno.ENOSPC, "No space left on device")
        return super().open(path, create=create)


async def test_what_a_full_disk_refuses_waits_in_bounded_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_module, "UNWRITTEN_BYTES_MAX", 40_000)
    node = Recording(tmp_path, storage=(storage := FullStorage()))
    for time_s in range(0, 50, 5):
        storage.is_full = 5 <= time_s < 40
        await node.add(time_s, {f"t{number}": (min(time_s, 35) + 1, 0, 0) for number in range(400)}, cpu=0.5)
        assert query([node], time_s, time_s + 5).series["cpu"] == [0.5]
    assert node.store.errors
    assert node.store.dropped
    node.restart()
    assert query([node], 0, 50, "topic", "t1").series["bytes_in"] == [1, 6, 11, *[None] * 6, 36]
    assert (query([node], 0, 50).series["cpu"], node.store.errors) == ([0.5] * 10, 0)


async def test_a_deleted_directory_is_begun_again(tmp_path: Path) -> None:
    node = Recording(tmp_path)
    await node.add(0, cpu=0.5)
    node.storage.remove_tree(tmp_path / "history")
    await node.add_all(5, 25, cpu=0.5)
    assert query([node], 0, 25).series["cpu"][-2:] == [0.5, 0.5]
    assert min(name.sequence for name in node.store.sizes()) >= MIDNIGHT_S


async def test_the_sampler_reads_counters_and_marks_unknown_lag() -> None:
    topics = {name: TopicStats() for name in ("orders", "idle", "__consumer_offsets")}
    metrics, cpu_s = Metrics(), iter([1.0, 2.0, 2.0])
    sampler = Sampler(topics, metrics, lambda: next(cpu_s), lambda name: is_user_topic(name, {}))
    topics["orders"].bytes_in, topics["orders"].messages_in, topics["__consumer_offsets"].bytes_in = 5_000, 50, 500
    for seconds in (*[0.002] * 99, 3.0):
        metrics.answered("produce", seconds)
    readers = [
        ("g", "a", 5, 2.0, 1.0),
        ("g", "b", None, None, None),
        ("h", "a", 7, 9.0, 3.0),
        ("i", "a", None, None, 0),
    ]
    found = await sampler.take(5, NodeGauges(0.5, 2, 1), [ReaderSample(*each) for each in readers])
    assert found.topics == {key_of("orders"): (1_000, 10, 0), key_of("__consumer_offsets"): (100, 0, 0)}
    assert dict(zip(NODE.columns, found.node[key_of("")], strict=True)) == {
        "bytes_in": 1_000,
        "records_in": 10,
        "bytes_out": 0,
        "requests": 20,
        "produce_p99_ms": 2.5,
        "cpu": 0.2,
        "disk_used": 0.5,
        "under_replicated": 2,
        "offline": 1,
        "behind_s": 9,
        "lag_unknown": 1,
        "lag": 12,
        "lag_mean": 12,
    }
    assert repr([found.groups[key_of(name)] for name in "gi"]) == "[[5, 2.0, True, nan], [nan, nan, True, 0.0]]"
    assert found.rankings == {"bytes_in": {"orders": 1_000}, "lag": {"h": 7, "g": 5}, "behind_s": {"h": 9, "g": 2}}
    found = await sampler.take(5, NodeGauges(0.5, 0, 0), None)
    assert found.topics == {}
    assert math.isnan(found.node[key_of("")][NODE.columns.index("lag")])
