"""Queries 0 to 8 and 11 of the Nexmark benchmark. Each writes JSON to the topic with its name, such as q5.

In this directory, with a cluster on this machine:

    python events.py &
    ottla streams run queries.py
    ottla consume q5 -f
"""

from collections.abc import Iterator
from statistics import mean
from typing import Any

import msgspec
from events import Auction, Bid, Person

from ottla.streams import App, Mean, Record, Top, hopping, session, tumbling, until


class Offer(msgspec.Struct, frozen=True):
    """The price and the time of a bid, with its auction."""

    auction: Auction
    price: int
    bid_ms: int


def with_window(record: Record[Any, Any]) -> Iterator[list[Any]]:
    """Put the bounds of its window before a result."""
    assert record.window is not None
    yield [*record.window, record.value]


app = App("nexmark", idle="10s")  # so that the last windows close when the events end
people = app.stream("people", key=int, value=Person)
auctions = app.stream("auctions", key=int, value=Auction)
bids = app.stream("bids", key=int, value=Bid)
by_seller = auctions.key_by(lambda auction: auction.seller, key=int)

# 0: all bids, unchanged.
bids.to("q0")

# 1: the prices of bids in euros.
bids.map(lambda bid: Bid(bid.auction, bid.bidder, bid.price * 908 // 1000, bid.time_ms)).to("q1")

# 2: the bids for some auctions.
bids.filter(lambda bid: bid.auction % 7 == 0).map(lambda bid: [bid.auction, bid.price]).to("q2")

# 3: who sells in category 10 in Oregon, Idaho or California?
locals_ = people.filter(lambda person: person.state in ("OR", "ID", "CA"))
by_seller.filter(lambda auction: auction.category == 10).join(
    locals_, lambda auction, person: [person.name, person.city, person.state, auction.id], within="forever", name="q3"
).to("q3")

# The highest bid of each auction when it expires, for queries 4 and 6.
sold = (
    bids.join(auctions.table("auctions"), lambda bid, auction: Offer(auction, bid.price, bid.time_ms))
    .filter(lambda offer: offer.bid_ms < offer.auction.expires)
    .window(until(lambda offer: offer.auction.expires, grace=0))
    .reduce("highest", lambda best, offer: offer if offer.price > best.price else best, value=Offer)
    .final()
)

# 4: the average selling price in each category.
sold.key_by(lambda offer: offer.auction.category, key=int).agg("categories", price=Mean("price")).to("q4")

# 5: the auctions with the most bids in the last 10 seconds, every 2 seconds.
bids.window(hopping("10s", every="2s", grace=0)).count("bids").top("hot", 1, ties=True).final().process(with_window).to(
    "q5"
)

# 6: the average selling price of the last 10 auctions of each seller.
sellers = sold.key_by(lambda offer: offer.auction.seller, key=int)
last_ten = sellers.agg("sellers", prices=Top(10, "price", by=lambda offer: offer.auction.expires))
last_ten.map(lambda figures: {"price": mean(figures["prices"])}).to("q6")

# 7: the highest bids of each 10 seconds.
highest = bids.window_all(tumbling("10s", grace=0)).agg("highest-bids", bids=Top(1, by="price", ties=True))
highest.final().process(with_window).to("q7")

# 8: the auctions of people who have registered in the same 10 seconds.
people.join(
    by_seller,
    lambda person, auction: [person.name, auction.id, auction.reserve],
    window=tumbling("10s", grace=0),
    name="q8",
).process(with_window).to("q8")

# 11: the number of bids in each session of a bidder.
sessions = bids.key_by(lambda bid: bid.bidder, key=int).window(session(gap="10s", grace=0)).count("sessions")
sessions.final().process(with_window).to("q11")
