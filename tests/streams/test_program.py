"""A program that uses nearly all functions, as a user would write it."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any, Self

import msgspec
import pytest

from ottla.client import ConfigError, OttlaError
from ottla.streams import App, Count, Distinct, Record, Store, hopping, session, tumbling
from ottla.streams.testing import BEGAN_MS


class Click(msgspec.Struct, frozen=True):
    page: str
    at: int


class Visit(msgspec.Struct):
    pages: list[str] = []

    def add(self, click: Click) -> Self:
        self.pages.append(click.page)
        return self

    def join(self, other: "Visit") -> "Visit":
        return Visit([*self.pages, *other.pages])


class Customer(msgspec.Struct, frozen=True):
    name: str
    region: str


class Region(msgspec.Struct, frozen=True):
    tax: int


class Profile(msgspec.Struct, frozen=True):
    customer: Customer
    region: Region


class Order(msgspec.Struct, frozen=True):
    amount: int


class Payment(msgspec.Struct, frozen=True):
    amount: int


class Bill(msgspec.Struct, frozen=True):
    name: str
    total: int

    @classmethod
    def of(cls, order: Order, profile: Profile | None) -> "Bill":
        return (
            cls("?", order.amount) if profile is None else cls(profile.customer.name, order.amount * profile.region.tax)
        )


class Paid(msgspec.Struct, frozen=True):
    is_enough: bool

    @classmethod
    def of(cls, order: Order, payment: Payment) -> "Paid":
        return cls(payment.amount >= order.amount)


class Scored(msgspec.Struct, frozen=True):
    score: int


def shop() -> App:
    app = App("shop", idle="10s")
    lines = app.stream("lines", value=str)
    lines.flat_map(str.split).key_by(str.lower, key=str).count("counts").to("word-counts")

    clicks = app.stream("clicks", key=str, value=Click, time=lambda click: click.at)
    views = clicks.key_by(lambda click: click.page, key=str).window(tumbling("1m", grace="10s")).count("views")
    views.final().to("views-per-minute")
    views.changes(every="5s").to("views-now")
    views.late().to("views-late")
    clicks.window(hopping("1h", every="5m", grace=0)).agg("trend", n=Count(), pages=Distinct("page")).final().to(
        "trend"
    )
    clicks.window(session(gap="30m", grace=0)).aggregate("visits", Visit, Visit.add, merge=Visit.join).final().to(
        "visits"
    )

    customers = app.table("customers", key=str, value=Customer, history="1d")
    regions = app.table("regions", key=str, value=Region, global_table=True)
    profiles = customers.join(regions, Profile, on=lambda customer: customer.region)
    orders = app.stream("orders", key=str, value=Order)
    orders.left_join(profiles, Bill.of).to("bills")
    payments = app.stream("payments", key=str, value=Payment)
    orders.join(payments, Paid.of, within="10m", grace=0).to("paid")

    @app.resource
    async def weights() -> AsyncIterator[dict[str, int]]:
        yield {"points": 2}

    async def score(order: Order) -> Scored:
        await asyncio.sleep(0.1)
        return Scored(order.amount * weights()["points"])

    orders.map(score, concurrency=200, timeout="2s", attempts=3, on_error="dead_letter").to("scored")
    return app


@pytest.mark.parametrize("seed", range(3))
def test_a_shop(seed: int) -> None:
    with shop().test(partitions=3, seed=seed) as world:
        world.send("lines", "To be or not to be")
        for second, page in ((0, "home"), (5, "news"), (70, "home")):
            world.send("clicks", Click(page, BEGAN_MS + second * 1000), key="ann")
        world.send("regions", Region(3), key="north")
        world.send("customers", Customer("Ann", "north"), key="ann")
        world.advance("1s")
        world.send("orders", Order(5), key="ann")
        world.send("orders", Order(7), key="bob")
        world.send("payments", Payment(5), key="ann")
        world.crash()
        world.advance("2h")
        assert dict(world.read("word-counts")) == {"to": 2, "be": 2, "or": 1, "not": 1}
        assert sorted(world.read("views-per-minute")) == [("home", 1), ("home", 1), ("news", 1)]
        assert world.read("views-late") == []
        assert dict(world.read("views-now")) == {"home": 1, "news": 1}
        assert {value["pages"] for _, value in world.read("trend")} == {2}
        assert world.read("visits") == [("ann", Visit(["home", "news", "home"]))]
        assert sorted(world.read("bills")) == [("ann", Bill("Ann", 15)), ("bob", Bill("?", 7))]
        assert world.read("paid") == [("ann", Paid(True))]
        assert sorted(world.read("scored")) == [("ann", Scored(10)), ("bob", Scored(14))]


class Entry(msgspec.Struct, frozen=True):
    amount: int


class Posted(msgspec.Struct, frozen=True):
    account: str
    balance: int


class Refused(msgspec.Struct, frozen=True):
    account: str
    amount: int


def test_a_crash_posts_nothing_twice() -> None:
    app = App("ledger")
    balances = app.store("balances", key=str, value=int)

    def post(entry: Record[str, Entry], balances: Store[str, int]) -> Iterator[Posted | Refused]:
        balance = balances.get(entry.key, 0) + entry.value.amount
        if balance < 0:
            yield Refused(entry.key, entry.value.amount)
        else:
            balances[entry.key] = balance
            yield Posted(entry.key, balance)

    app.stream("entries", key=str, value=Entry).process(post, balances).to("posted")
    with app.test(partitions=3, seed=7) as world:
        world.send("entries", Entry(5), key="ann")
        world.crash()
        world.advance("1m")
        assert world.read("posted") == [("ann", Posted("ann", 5))]


@pytest.mark.parametrize("seed", range(5))
def test_an_application_without_a_store_is_exactly_once(seed: int) -> None:
    app = App("copy")
    app.stream("in", value=int).map(lambda number: number).to("out")
    with app.test(seed=seed) as world:
        for number in range(50):
            world.send("in", number)
            if number % 10 == 9:
                world.crash()
        assert world.read("out") == [(None, number) for number in range(50)]
    with pytest.raises(ConfigError, match="guarantee is 'sometimes'"):
        App("wrong", guarantee="sometimes")  # type: ignore[arg-type]


def test_a_function_runs_regularly() -> None:
    app = App("regular")
    calls: list[Any] = []
    app.stream("in", value=int).for_each(calls.append)

    @app.every("1m")
    async def report() -> None:
        calls.append("report")

    @app.every("1h", once=True)
    def fail() -> None:
        raise ValueError("no report")

    with app.test() as world:
        world.advance("10m")
        assert calls == ["report"] * 10
        with pytest.raises(OttlaError, match=r"fail, which runs regularly, failed: ValueError: no report"):
            world.advance("1h")
