"""Makes the pictures of docs/guides/console.md: ``python -m tests.console.screenshots``."""

import json
import math
import threading
import time
from pathlib import Path

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

from .browser import chromium, open_page

IMAGES = Path(__file__).parents[2] / "docs" / "images"
PICTURES = {"overview": "overview", "records": "topics/orders", "group": "groups/billing",
            "schemas": "schemas/orders-value?compare=1"}  # fmt: skip
STATES = ("open", "paid", "sent")
FIELDS = (
    [{"name": "id", "type": "long"}, {"name": "cents", "type": "int"}],
    [{"name": "id", "type": "long"}, {"name": "cents", "type": "long", "default": 0}],
)


def write(servers: LocalCluster, stop: threading.Event) -> None:
    """Write orders until ``stop`` is set. A group reads some of them."""
    with sync.connect(servers) as client, client.producer() as producer:
        number = 0
        while not stop.wait(0.004 + 0.003 * math.sin(time.monotonic() / 7)):
            number += 1
            order = {"id": 9007199254740993 + number, "state": STATES[number % 3], "cents": number * 110 % 9000}
            producer.send("orders", json.dumps(order).encode(), key=str(number % 50).encode())
            producer.send("logs-eu", b"GET /index.html 200")
            if number % 100 == 0:
                client.admin.set_offsets("billing", {("orders", number % 6): 10})


def main() -> None:
    """Make all pictures."""
    IMAGES.mkdir(exist_ok=True)
    with cluster(nodes=3) as servers:
        with sync.connect(servers) as client:
            for name, partitions in (("orders", 6), ("logs-eu", 3), ("payments", 6)):
                client.admin.create_topic(name, partitions=partitions)
            client.admin.set_offsets("billing", {("orders", number): 0 for number in range(6)})
        stop = threading.Event()
        writer = threading.Thread(target=write, args=(servers, stop))
        writer.start()
        try:
            with chromium() as browser:
                page = open_page(browser, [], viewport={"width": 1100, "height": 720})
                for fields in FIELDS:
                    schema = json.dumps({"type": "record", "name": "Order", "fields": fields})
                    versions = f"http://{next(iter(servers))}/subjects/orders-value/versions"
                    assert page.request.post(versions, data={"schema": schema}).ok
                for name, screen in PICTURES.items():
                    page.goto(f"http://{next(iter(servers))}/#/{screen}")
                    page.wait_for_timeout(60_000 if name == "overview" else 5_000)  # for the lines of the figures
                    page.screenshot(path=IMAGES / f"console-{name}.png")
        finally:
            stop.set()
            writer.join()


if __name__ == "__main__":
    main()
