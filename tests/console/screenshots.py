"""Makes the pictures of docs/guides/console.md, which takes three minutes: ``python -m tests.console.screenshots``."""

import json
import math
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from confluent_kafka import Consumer, Producer
from playwright.sync_api import expect

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

from .browser import chromium, open_page

IMAGES = Path(__file__).parents[2] / "docs" / "images"
PICTURES = {
    "overview": ("overview", ".events li", 884),
    "group": ("groups/billing", "#partitions", 868),
    "records": ("topics/orders?find=.cents>4000&columns=.state,.cents", "tbody tr", 768),
    "schemas": ("schemas/orders-value?compare=1", "text=Lines:", 720),
}
"""The screen of each picture, an element that shows that it has loaded, and its height."""
TOPICS = {"orders": (6, 40), "payments": (6, 25), "page-views": (3, 300)}
"""The partitions of each topic, and its usual records per second."""
GROUPS = {"billing": "orders", "shipping": "orders", "ledger": "payments", "analytics": "page-views"}
STUCK_AT = {("billing", 4): 9}
"""The offset from which a group handles no record of a partition."""
STATES = ("open", "paid", "sent")
FIELDS = (
    [{"name": "id", "type": "long"}, {"name": "cents", "type": "int"}],
    [{"name": "id", "type": "long"}, {"name": "cents", "type": "long", "default": 0}],
)
OLD_ORDERS, OLD_S, TICK_S = 400, 3.5 * 86_400, 0.2


def options(servers: LocalCluster, name: str) -> dict[str, object]:
    return {"bootstrap.servers": ",".join(servers.kafka_servers), "client.id": name, "log_level": 0}


def write(servers: LocalCluster, stop: threading.Event) -> None:
    """Write the orders of the last days, and then to all topics at changing rates until ``stop`` is set."""
    producer, chance, began = Producer(options(servers, "shop")), random.Random(1), time.time()

    def send(topic: str, at_s: float) -> None:
        order = {"id": 2**53 + chance.randrange(10**6), "state": chance.choice(STATES), "cents": chance.randrange(9000)}
        producer.produce(topic, json.dumps(order), str(chance.randrange(1000, 2000)), timestamp=int(1000 * at_s))

    for number in range(OLD_ORDERS):
        send("orders", began - OLD_S * (1 - number / OLD_ORDERS))
    last = time.time()
    while not stop.wait(TICK_S):
        now = time.time()
        load = 1 + 0.3 * math.sin((now - began) / 25) + 0.15 * math.sin((now - began) / 7)
        for topic, (_, per_s) in TOPICS.items():
            for _ in range(round(per_s * load * (now - last))):
                send(topic, now)
        last = now
        producer.poll(0)  # or the delivery reports fill its queue
    producer.flush(10)


def read(servers: LocalCluster, group: str, stop: threading.Event) -> None:
    """Read and commit as a member of ``group`` until ``stop`` is set."""
    own = {"auto.offset.reset": "earliest", "enable.auto.offset.store": False, "auto.commit.interval.ms": 1000}
    consumer = Consumer({**options(servers, f"{group}-1"), "group.id": group, **own})
    consumer.subscribe([GROUPS[group]])
    while not stop.is_set():
        for record in consumer.consume(5000, TICK_S):
            if not record.error() and record.offset() < STUCK_AT.get((group, record.partition()), math.inf):
                consumer.store_offsets(record)
    consumer.close()


@contextmanager
def busy_cluster() -> Iterator[LocalCluster]:
    """Yield a cluster with minutes of traffic, in which a node was restarted, a group has stopped, and one is stuck."""
    stop, stop_analytics = threading.Event(), threading.Event()
    with cluster(nodes=3, kafka=True, offsets_topic_num_partitions=6) as servers, ThreadPoolExecutor(8) as threads:
        with sync.connect(servers) as client:
            client.admin.alter_broker_config(None, {"cluster.name": "shop"})
            for name, (partitions, _) in TOPICS.items():
                client.admin.create_topic(name, partitions=partitions)
        programs = [threads.submit(write, servers, stop)]
        programs += [threads.submit(read, servers, x, stop_analytics if x == "analytics" else stop) for x in GROUPS]
        try:
            time.sleep(45)
            servers.kill(3)
            time.sleep(10)
            servers.start(3)
            time.sleep(15)
            stop_analytics.set()
            time.sleep(80)
            yield servers
        finally:
            stop.set()
            stop_analytics.set()
    for program in programs:
        program.result()


def take_pictures(address: str) -> None:
    with chromium() as browser:
        page = open_page(browser, [])
        for name, (screen, ready, height) in PICTURES.items():
            if name == "schemas":  # only now, since the orders are not written with it
                for fields in FIELDS:
                    schema = json.dumps({"type": "record", "name": "Order", "fields": fields})
                    assert page.request.post(f"{address}/subjects/orders-value/versions", data={"schema": schema}).ok
            page.set_viewport_size({"width": 1366, "height": height})
            page.goto(f"{address}/#/{screen}")
            expect(page.locator(ready).first).to_be_visible()
            expect(page.get_by_text("Loading ...")).to_have_count(0)
            if name == "records":
                page.locator("tbody tr").nth(3).click()
            page.wait_for_timeout(2_000)  # for the charts
            page.screenshot(path=IMAGES / f"console-{name}.png")


if __name__ == "__main__":
    with busy_cluster() as running:
        take_pictures(f"http://{running.servers[0]}")
