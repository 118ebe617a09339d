"""Records a Streams application with each kind of table and join: its files in ``stores``, and its changelogs.

Inputs are (key, value, second of event time). No watermark follows the wall clock, so a recording's age has no effect.
"""

APP = """
from ottla.streams import App, tumbling

app = App("shop", wall_clock=False)
TEXT = {"key": str, "value": str}


def pair(left, right):
    return f"{left}+{right}"


prices, stock = app.table("prices", **TEXT), app.table("stock", **TEXT)
cities, homes = app.table("cities", global_table=True, **TEXT), app.table("homes", **TEXT)
app.stream("sales", **TEXT).left_join(prices, pair).to("table-join", **TEXT)
prices.join(stock, pair).to("table-table-join", **TEXT)
homes.join(cities, pair, on=lambda city: city).to("foreign-key-join", **TEXT)
homes.group_by(lambda city: city, key=str).count("residents").map(str).to("grouped-table", **TEXT)

rates, offers = app.table("rates", history="1d", **TEXT), app.table("offers", ttl="100s", **TEXT)
app.stream("transfers", **TEXT).join(rates, pair).to("versioned-join", **TEXT)
app.stream("visits", **TEXT).left_join(offers, pair).to("ttl-join", **TEXT)

orders, payments = app.stream("orders", **TEXT), app.stream("payments", **TEXT)
orders.outer_join(payments, pair, within="60s", grace=0).to("interval-join", **TEXT)
orders.join(payments, pair, window=tumbling("1m", grace=0), name="minute").to("window-join", **TEXT)
orders.join(payments, pair, within="forever", name="ever").to("unbounded-join", **TEXT)
"""
START_MS = 1_735_689_600_000  # 2025-01-01
INPUTS = {
    "prices": [("tea", "3", 0), ("cup", "5", 0), ("pot", "9", 0), ("pot", None, 1)],
    "stock": [("tea", "many", 2), ("jar", "few", 2)],
    "sales": [("tea", "s1", 3)],
    "cities": [("oslo", "NO", 0), ("rome", "IT", 0), ("bern", "CH", 0)],
    "homes": [("ann", "oslo", 1), ("bob", "rome", 1)],
    "rates": [("eur", "old", 0), ("eur", "new", 20)],
    "transfers": [("eur", "t1", 5)],
    "offers": [("ann", "early", 0), ("bob", "late", 50)],
    "visits": [("ann", "v1", 51)],
    "orders": [("paid", "o1", 1), ("open", "o2", 2), ("unpaid", "o3", 3)],
    "payments": [("paid", "p1", 4), ("prepaid", "p2", 5)],
}
OUTPUTS = {
    "table-join": [("tea", "s1+3")],
    "table-table-join": [("pot", None), ("tea", "3+many")],
    "foreign-key-join": [("ann", "oslo+NO"), ("bob", "rome+IT")],
    "grouped-table": [("oslo", "1"), ("rome", "1")],
    "versioned-join": [("eur", "t1+old")],
    "ttl-join": [("ann", "v1+early")],
    "interval-join": [("paid", "o1+p1")],
    "window-join": [("paid", "o1+p1")],
    "unbounded-join": [("paid", "o1+p1")],
}


def process(workspace, node, inputs, expected):
    """Send the inputs, run the application, and require exactly these outputs, in their order for each key."""

    def outputs(topic):
        return [(record.key, record.value) for record in node.records(topic, key=str, value=str)]

    def by_key(pairs):
        return sorted(pairs, key=lambda pair: pair[0])

    with node.client.producer(key=str, value=str) as producer:
        for topic, records in inputs.items():
            for key, value, second in records:
                producer.send(topic, value, key=key, timestamp_ms=START_MS + 1000 * second)
    with workspace.running("streams", f"streams run shop.py --data stores --http off --servers {node.http}"):
        for topic, pairs in expected.items():
            workspace.wait_until(
                lambda topic=topic: outputs(topic),
                f"{topic} has {pairs}",
                lambda found, pairs=pairs: len(found) >= len(pairs),
            )
    for topic, pairs in expected.items():
        assert by_key(found := outputs(topic)) == by_key(pairs), f"{topic} has {found}, not {pairs}"


def record(workspace):
    (workspace.directory / "shop.py").write_text(APP)
    with workspace.node() as node:
        node.create(*INPUTS, *OUTPUTS)
        process(workspace, node, INPUTS, OUTPUTS)
