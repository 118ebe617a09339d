"""The queries of examples/nexmark equal SQLite's results for the same events, though workers crash."""

import json
import random
import sqlite3
import sys
from collections import defaultdict
from contextlib import closing
from importlib import import_module
from pathlib import Path

import msgspec
import pytest

from ottla.streams.testing import BEGAN_MS

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[2] / "examples" / "nexmark"
STEP_MS = 125
SCHEMA = """
create table people (id, name, city, state, time);
create table auctions (id, seller, category, reserve, expires, time);
create table bids (auction, bidder, price, bid_time, time);
create view sold as
    select a.id, a.seller, a.category, a.expires, max(b.price) as price
    from auctions a join bids b on b.auction = a.id and b.time >= a.time and b.time < a.expires group by a.id;
create view counts as
    select time / 2000 * 2000 - 2000 * hop.value as start, auction, count(*) as n
    from bids, json_each('[0, 1, 2, 3, 4]') hop group by 1, 2;
create view gaps as select *, time - lag(time) over (partition by bidder order by time) > 10000 as is_new from bids;
create view visits as select *, total(is_new) over (partition by bidder order by time) as visit from gaps;
"""
SQL = {
    "q0": "select auction, bidder, price, time from bids",
    "q1": "select auction, bidder, price * 908 / 1000, time from bids",
    "q2": "select auction, price from bids where auction % 7 = 0",
    "q3": """select p.name, p.city, p.state, a.id from auctions a join people p on a.seller = p.id
        where a.category = 10 and p.state in ('OR', 'ID', 'CA')""",
    "q4": "select category, avg(price) from sold group by category",
    "q5": """select start, start + 10000, auction, n from counts c
        where n = (select max(n) from counts where start = c.start)""",
    "q6": """select seller, avg(price) from (select *, rank() over (partition by seller order by expires desc) as age
        from sold) where age <= 10 group by seller""",
    "q7": """select start, start + 10000, auction, bidder, price, time from bids
        join (select time / 10000 * 10000 as start, max(price) as most from bids group by 1)
        on time / 10000 * 10000 = start and price = most""",
    "q8": """select p.id, p.time / 10000 * 10000, p.time / 10000 * 10000 + 10000, p.name, a.id, a.reserve
        from people p join auctions a on a.seller = p.id and a.time / 10000 = p.time / 10000""",
    "q11": "select bidder, min(time), max(time) + 10000, count(*) from visits group by bidder, visit",
}
ROWS = defaultdict(
    lambda: lambda key, value: [value.values() if isinstance(value, dict) else value],
    q4=lambda key, value: [(key, value["price"])],
    q5=lambda key, value: [(*value[:2], *pair) for pair in value[2]],
    q6=lambda key, value: [(key, value["price"])],
    q7=lambda key, value: [(*value[:2], *bid.values()) for bid in value[2]["bids"]],
    q8=lambda key, value: [(key, *value[:2], *value[2])],
    q11=lambda key, value: [(key, *value)],
)
"""The rows of SQL that a record of each query's topic stands for."""


@pytest.fixture
def example(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLE)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield import_module("events"), import_module("queries").app
    del sys.modules["events"], sys.modules["queries"]


@pytest.mark.parametrize("seed", range(1))
def test_each_query_equals_sqlite(example, seed):
    events, app = example
    rng = random.Random(seed)
    with closing(sqlite3.connect(":memory:")) as database, app.test(partitions=3, workers=2, seed=seed) as world:
        database.executescript(SCHEMA)
        for number, event in enumerate(events.generate(1_000, BEGAN_MS, seed=seed, step_ms=STEP_MS)):
            row = (*msgspec.structs.astuple(event.value), event.time_ms)
            database.execute(f"insert into {event.topic} values ({', '.join('?' * len(row))})", row)
            world.send(event.topic, event.value, key=event.key, timestamp_ms=event.time_ms)
            if number % 400 == 150:
                world.crash()
            elif rng.random() < 0.005:
                world.advance(0.2)
        world.advance("4m")  # the wall clock closes the last windows
        found = {}
        for name in SQL:
            records = world.read(name, value=bytes)
            values = [(key, json.loads(value)) for key, value in records]
            if name in ("q4", "q6"):  # running averages, of which the last ones count
                values = dict(values).items()
            found[name] = sorted(tuple(row) for key, value in values for row in ROWS[name](key, value))
        expected = {name: sorted(database.execute(query)) for name, query in SQL.items()}
        assert not world.dropped
    assert all(expected.values()), "each query has results"
    for name in SQL:
        assert found[name] == expected[name], name
