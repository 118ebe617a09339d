"""The events of Nexmark, an auction site: people register, open auctions and bid.

``python events.py [COUNT [SERVERS]]`` writes them to the topics people, auctions and bids, at 50 events a second.
"""

import asyncio
import random
import sys
import time
from collections.abc import Iterator
from typing import NamedTuple

import msgspec

import ottla.client as ottla

EVENTS_PER_S = 50
STATES = ("AZ", "CA", "ID", "OR", "WA", "WY")
CITIES = ("Bend", "Boise", "Kent", "Phoenix", "Redmond", "Seattle")
NAMES = ("Ada", "Ben", "Cleo", "Dan", "Eve", "Finn", "Gus")
CATEGORIES = range(10, 15)


class Person(msgspec.Struct, frozen=True):
    """A registration. The key is ``id``."""

    id: int
    name: str
    city: str
    state: str


class Auction(msgspec.Struct, frozen=True):
    """A new auction. The key is ``id``. Prices are in cents, and ``expires`` is in milliseconds since 1970."""

    id: int
    seller: int
    category: int
    reserve: int
    expires: int


class Bid(msgspec.Struct, frozen=True):
    """A bid. The key is ``auction``."""

    auction: int
    bidder: int
    price: int
    time_ms: int


class Event(NamedTuple):
    """A record for one of the three topics."""

    topic: str
    key: int
    value: Person | Auction | Bid
    time_ms: int


def generate(count: int, start_ms: int, *, seed: int = 0, step_ms: int = 1000 // EVENTS_PER_S) -> Iterator[Event]:
    """Yield events in the order of their times. Of 50, one is a person, three are auctions, and the rest are bids.

    Most events refer to recent people and auctions. Some bids come too late, or before their auction exists.
    """
    rng = random.Random(seed)
    people = auctions = 0
    deadlines: set[int] = set()

    def recent(number: int, spread: int) -> int:
        return max(1, number + 1 - int(rng.expovariate(1 / spread) + 0.8))

    def price() -> int:
        return 100 * round(10 ** (2 * rng.random()))

    for number in range(count):
        time_ms = start_ms + number * step_ms
        if number % 50 == 0:
            people += 1
            person = Person(people, rng.choice(NAMES), rng.choice(CITIES), rng.choice(STATES))
            yield Event("people", people, person, time_ms)
        elif number % 50 <= 3:
            auctions += 1
            expires = time_ms + rng.randrange(20 * step_ms, 300 * step_ms)
            while expires in deadlines:  # so that "the last ten auctions" of query 6 has one meaning
                expires += 1
            deadlines.add(expires)
            auction = Auction(auctions, recent(people, 3), rng.choice(CATEGORIES), price(), expires)
            yield Event("auctions", auctions, auction, time_ms)
        else:
            bid = Bid(recent(auctions, 5), recent(people, 8), price(), time_ms)
            yield Event("bids", bid.auction, bid, time_ms)


async def main(count: int, servers: str) -> None:
    """Write so many events as live input."""
    async with ottla.connect(servers) as client, client.producer(key=int) as producer:
        for event in generate(count, round(time.time() * 1000)):
            await asyncio.sleep(event.time_ms / 1000 - time.time())
            value = msgspec.json.encode(event.value)
            producer.send_nowait(event.topic, value, key=event.key, timestamp_ms=event.time_ms)


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]) if sys.argv[1:] else 3_000, sys.argv[2] if sys.argv[2:] else "127.0.0.1:7080"))
