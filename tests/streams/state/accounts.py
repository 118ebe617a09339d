"""An application with state, and a model that checks it across crashes."""

import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any

import msgspec

from ottla.streams import App, Record, Store
from ottla.streams.testing import World


class Basket(msgspec.Struct):
    items: list[str] = []

    def add(self, item: str) -> "Basket":
        self.items.append(item)  # in place, as programs do
        return self


REFUSED = -1


def transactional_io() -> App:
    app = App("ledger")
    balances = app.store("balances", key=str, value=int)

    def post(entry: Record[str, int], balances: Store[str, int]) -> Iterator[Any]:
        balance = balances.get(entry.key, 0) + entry.value
        if balance < 0:
            yield REFUSED
            return
        if balance:
            balances[entry.key] = balance
        elif entry.key in balances:
            del balances[entry.key]
        yield balance

    app.stream("entries", key=str, value=int).process(post, balances).to("posted")
    return app


def play_accounts(world: World, rng: random.Random) -> None:
    """Crash at random moments. The outputs equal those of a simple model that handles each entry once."""
    expected: defaultdict[str, list[Any]] = defaultdict(list)
    balances: Counter[str] = Counter()
    found: defaultdict[str, list[Any]] = defaultdict(list)
    with world:
        for _ in range(150):
            key, amount = f"k{rng.randrange(8)}", rng.randint(-5, 5)
            world.send("entries", amount, key=key)
            if balances[key] + amount < 0:
                expected[key].append(REFUSED)
            else:
                balances[key] += amount
                expected[key].append(balances[key])
            if rng.random() < 0.05:
                world.crash()
            if rng.random() < 0.05:
                world.advance(rng.random() + 0.1)
        for key, value in world.read("posted"):
            found[key].append(value)
    assert found == expected
