"""Joins of streams and tables agree with a simple program over the same records."""

import random
from collections import defaultdict
from itertools import pairwise
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.streams import App, tumbling
from ottla.streams.testing import BEGAN_MS, World

pytestmark = pytest.mark.slow


def pair(first: Any, second: Any) -> list[Any]:
    return [first, second]


def shaken(world: World, rng: random.Random) -> None:
    """Let a worker die, or time pass, now and then."""
    if rng.random() < 0.04:
        world.crash()
    if rng.random() < 0.04:
        world.advance(rng.random() * 2)


@pytest.mark.parametrize("seed", range(5))
def test_a_stream_finds_the_value_of_its_time(seed: int) -> None:
    """This is also true for late records, and behind a topic that brings them to the table's partitions."""
    app = App("orders", idle="1m")
    customers = app.table("customers", key=str, value=int, history="1h")
    orders = app.stream("orders", key=str, value=str, disorder="5s")
    orders.left_join(customers, pair).to("bills")
    named = orders.key_by(lambda value: value.split()[0], key=str)
    named.join(customers, pair, name="named").to("named")
    rng = random.Random(seed)
    versions: defaultdict[str, list[tuple[int, int]]] = defaultdict(list)
    expected = []
    with app.test(partitions=3, seed=seed) as world:
        for number in range(150):
            key, time = f"k{rng.randrange(5)}", 10_000 + number * 100
            if rng.random() < 0.4:
                world.send("customers", number, key=key, timestamp_ms=BEGAN_MS + time)
                versions[key].append((time, number))
            else:
                time -= rng.randrange(5_000)
                expected.append((key, f"{key} {number}", time))
                world.send("orders", f"{key} {number}", key=key, timestamp_ms=BEGAN_MS + time)
            shaken(world, rng)
        found = {value[0]: value[1] for _, value in world.read("bills")}
        named_found = {value[0]: value[1] for _, value in world.read("named")}
    model = {}
    for key, order, time in expected:
        known = [value for changed, value in versions[key] if changed <= time]
        model[order] = known[-1] if known else None
    assert found == model
    assert named_found == {order: value for order, value in model.items() if value is not None}


@pytest.mark.parametrize("seed", range(5))
def test_joined_tables_follow_both_sides(seed: int) -> None:
    app = App("tables")
    names = app.table("names", key=str, value=str)
    ages = app.table("ages", key=str, value=int)
    names.join(ages, pair).to("both")
    rng = random.Random(seed)
    current: dict[str, dict[str, Any]] = {"names": {}, "ages": {}}
    with app.test(partitions=3, seed=seed) as world:
        for number in range(150):
            topic, key = rng.choice(("names", "ages")), f"k{rng.randrange(5)}"
            if rng.random() < 0.2:
                value = None
                current[topic].pop(key, None)
            else:
                value = current[topic][key] = str(number) if topic == "names" else number
            world.send(topic, value, key=key, timestamp_ms=BEGAN_MS + number)
            shaken(world, rng)
        last = dict(world.read("both"))
    expected = {key: [name, current["ages"][key]] for key, name in current["names"].items() if key in current["ages"]}
    assert {key: value for key, value in last.items() if value is not None} == expected


@pytest.mark.parametrize("seed", range(5))
def test_a_foreign_key_finds_the_newest_partner(seed: int) -> None:
    """Either side may change last, also while no worker runs. Without a change there is no result."""
    app = App("regions")
    customers = app.table("customers", key=str, value=str)
    regions = app.table("regions", key=str, value=int, global_table=True)
    profiles = customers.join(regions, pair, on=lambda region: region)
    profiles.to("profiles")
    app.stream("visits", key=str, value=int).left_join(profiles, pair).to("greetings")
    app.stream("parcels", value=str).join(regions, pair, on=lambda region: region).to("routes")
    rng = random.Random(seed)
    current: dict[str, dict[str, Any]] = {"customers": {}, "regions": {}}
    with app.test(partitions=3, seed=seed) as world:
        for number in range(100):
            if rng.random() < 0.3:
                region = f"r{rng.randrange(3)}"
                current["regions"][region] = number
                world.send("regions", number, key=region)
            else:
                key, region = f"k{rng.randrange(5)}", f"r{rng.randrange(4)}"
                current["customers"][key] = region
                world.send("customers", region, key=key)
            shaken(world, rng)
        world.advance("5s")
        changes = world.read("profiles")
        world.send("visits", 1, key="k0")
        world.send("parcels", "r0")
        expected = {
            key: [region, current["regions"][region]]
            for key, region in current["customers"].items()
            if region in current["regions"]
        }
        assert {key: value for key, value in dict(changes).items() if value is not None} == expected
        assert world.read("greetings") == [("k0", [1, expected.get("k0")])]
        routes = [(None, ["r0", current["regions"]["r0"]])] if "r0" in current["regions"] else []
        assert world.read("routes") == routes
    for key in current["customers"]:
        own = [value for each, value in changes if each == key]
        assert all(one != two for one, two in pairwise(own)), "each is a change"


@pytest.mark.parametrize("kind", ["join", "left_join", "outer_join"])
@pytest.mark.parametrize("seed", range(5))
def test_two_streams_find_partners_that_are_close_in_time(kind: str, seed: int) -> None:
    """Each pair has one result. A record without a partner has one when no partner can come any more."""
    app = App("payments", idle="1m")
    orders = app.stream("orders", key=str, value=int, disorder="2s")
    payments = app.stream("payments", key=str, value=int, disorder="2s")
    getattr(orders, kind)(payments, pair, within="1s", grace="2s").to("paid")
    rng = random.Random(seed)
    given: dict[str, list[tuple[str, int, int]]] = {"orders": [], "payments": []}
    with app.test(partitions=3, seed=seed) as world:
        for number in range(150):
            topic, key = rng.choice(("orders", "payments")), f"k{rng.randrange(5)}"
            time = max(0, number * 200 - rng.randrange(2_000))
            given[topic].append((key, time, number))
            world.send(topic, number, key=key, timestamp_ms=BEGAN_MS + time)
            shaken(world, rng)
        world.advance("5m")
        found = [(key, *value) for key, value in world.read("paid")]
    pairs = [
        (key, order, payment)
        for key, ordered, order in given["orders"]
        for each, paid, payment in given["payments"]
        if key == each and abs(ordered - paid) <= 1_000
    ]
    matched = {number for _, *both in pairs for number in both}
    alone = [(key, number, None) for key, _, number in given["orders"] if number not in matched]
    strangers = [(key, None, number) for key, _, number in given["payments"] if number not in matched]
    expected = pairs + (alone if kind != "join" else []) + (strangers if kind == "outer_join" else [])
    assert sorted(found, key=repr) == sorted(expected, key=repr)


def test_results_of_joins_can_be_joined_and_counted_again() -> None:
    app = App("chain", idle="10s")
    people = app.stream("people", key=str, value=str).table("people-now")
    visits = app.stream("visits", key=str, value=int)
    named = visits.join(people, lambda visit, name: f"{name} {visit}")
    named.key_by(lambda text: text.split()[0], key=str).window(tumbling("1m", grace=0)).count("by-name").final().to(
        "out"
    )
    with app.test(partitions=2) as world:
        for key, name in (("a", "ann"), ("b", "ann"), ("c", "cid")):
            world.send("people", name, key=key, timestamp_ms=BEGAN_MS)
        for key in "aabbcx":
            world.send("visits", 1, key=key)
        world.advance("5m")
        assert sorted(world.read("out")) == [("ann", 4), ("cid", 1)]


def test_mistakes_in_joins_are_named() -> None:
    app, other = App("wrong"), App("other")
    orders = app.stream("orders", key=str, value=int)
    customers = app.table("customers", key=str, value=int)
    regions = app.table("regions", key=str, value=int, global_table=True)
    moved = orders.key_by(str, key=str)
    for make, message in (
        (lambda: orders.join(customers, 5), "not a function"),  # type: ignore[call-overload]
        (lambda: orders.join(customers, pair, within="1m", grace=0), "within is for two streams"),  # type: ignore[call-overload]
        (lambda: orders.join(customers, pair, on=str), "partitioned by its own keys"),
        (lambda: orders.join(orders, pair), "need within"),  # type: ignore[call-overload]
        (lambda: orders.join("customers", pair), "no stream or table"),  # type: ignore[call-overload]
        (lambda: orders.join(other.table("t", key=str, value=int), pair), "not a table of this application"),
        (lambda: moved.join(customers, pair), "needs a topic"),
        (lambda: orders.join(customers, pair, whithin="1m"), "no option whithin"),  # type: ignore[call-overload]
        (lambda: regions.changes(), "is a global table"),
        (lambda: app.table("t", key=str, value=int, global_table=True, history="1d"), "no history"),
    ):
        with pytest.raises(ConfigError, match=message):
            make()


def test_a_global_table_is_joined_by_any_key() -> None:
    app = App("routing")
    regions = app.table("regions", key=str, value=int, global_table=True)
    app.stream("parcels", key=str, value=str).join(regions, lambda _, zone: zone, on=str).to("zones")
    with app.test(partitions=3, workers=2) as world:
        for zone in range(6):
            world.send("regions", zone, key=f"r{zone}")
        world.advance("1s")
        for zone in range(6):
            world.send("parcels", f"r{zone}", key="ann")
        assert world.read("zones") == [("ann", zone) for zone in range(6)]
    for other in ("history", "ttl"):
        with pytest.raises(ConfigError, match=f"a global table has no {other}"):
            app.table("other", key=str, value=int, global_table=True, **{other: "1d"})
