"""Keys are equal if their encodings are, in every index that a step keeps in memory."""

import dataclasses
from decimal import Decimal

import pytest

from ottla.streams import App, calendar, hopping, session, sliding, tumbling


@dataclasses.dataclass
class Unhashable:
    n: int


KEYS = [
    (tuple, [("tea", Decimal("1.5")), ("tea", Decimal("1.50"))]),
    (tuple, [(1,), (1.0,)]),
    (float, [0.0, -0.0]),
    (dict, [{"n": 1}, {"n": 2}]),
    (Unhashable, [Unhashable(1), Unhashable(2)]),
]
WINDOWS = [
    tumbling("1h", grace=0),
    hopping("1h", every="30m", grace=0),
    calendar("day", tz="UTC", grace=0),
    session(gap="1m", grace=0),
    sliding("1m", grace=0),
]


def shown(record):
    return [f"{record.key!r} {record.value}"]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "keys"), KEYS)
@pytest.mark.parametrize("window", WINDOWS)
@pytest.mark.parametrize("every", [None, "5s"])
def test_each_key_has_its_own_windows(kind, keys, window, every):
    app = App("keys", idle="10s")
    counts = app.stream("in", key=str, value=int).key_by(keys.__getitem__, key=kind).window(window).count("counts")
    (counts.changes(every=every) if every else counts.final()).process(shown).key_by(len, key=int).to("out")
    with app.test() as world:
        for number in (0, 1, 1):
            world.send("in", number, key="k")
        world.advance("1s")
        world.crash()
        world.advance("2d")
        assert {value for _, value in world.read("out")} == {f"{keys[0]!r} 1", f"{keys[1]!r} 2"}


@pytest.mark.parametrize(("kind", "keys"), KEYS)
def test_a_record_meets_only_the_partners_of_its_key(kind, keys):
    app = App("keys", idle="10s")
    left, right = (app.stream(name, key=str, value=int).key_by(keys.__getitem__, key=kind) for name in "ab")
    left.left_join(right, lambda one, other: f"{one} {other}", within="1m", grace=0, name="pairs").to("out")
    with app.test() as world:
        for topic, number in (("a", 0), ("a", 1), ("b", 1)):
            world.send(topic, number, key="k")
        world.advance("1h")
        assert sorted(value for _, value in world.read("out")) == ["0 None", "1 1"]


@pytest.mark.parametrize(("kind", "keys"), KEYS[1:])
def test_a_whole_table_has_a_value_for_each_key(kind, keys):
    app = App("keys")
    names = app.table("names", key=kind, value=str, global_table=True)
    app.stream("in", key=str, value=int).join(names, lambda _, name: name, on=keys.__getitem__).to("out")
    with app.test() as world:
        for key, name in zip(keys, "ab", strict=True):
            world.send("names", name, key=key)
        world.advance("1s")
        for number in (0, 1):
            world.send("in", number, key="k")
        assert [value for _, value in world.read("out")] == ["a", "b"]
