"""A real browser's EventSource follows a key from a page of another origin, through a restart of the node."""

import pytest

from ottla.client import sync
from ottla.client.testing import cluster

playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")

from .browser import CHROMIUM, chromium  # noqa: E402

pytestmark = [pytest.mark.real_system, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

FOLLOW = """url => {
    window.seen = []
    window.events = new EventSource(url)
    events.onmessage = event => seen.push(JSON.parse(event.data).value.data)
}"""


def send(servers, value):
    with sync.connect(servers) as client, client.producer(key=str, value=str) as producer:
        client.admin.create_topic("t", config={"key.index": "true"}, exist_ok=True)
        producer.send("t", "of another key", key="bob")
        producer.send("t", value, key="ann")


def test_a_page_of_an_allowed_origin_gets_each_record_once():
    with cluster() as site, chromium() as browser:  # a node that only serves as the origin of the pages
        port = site.servers[0].rpartition(":")[2]
        with cluster(http_allowed_origins=f"http://127.0.0.1:{port}") as servers:
            allowed, other = browser.new_page(), browser.new_page()
            send(servers, "before")
            for page, host in ((allowed, "127.0.0.1"), (other, "localhost")):
                page.goto(f"http://{host}:{port}/health/live")
                page.evaluate(FOLLOW, f"http://{servers.servers[0]}/v1/topics/t/keys/ann/history")
            allowed.wait_for_function("seen.length")
            other.wait_for_function("events.readyState === EventSource.CLOSED")
            servers.kill(1)
            servers.start(1)
            send(servers, "after")
            allowed.wait_for_function("seen.includes('after')")
            assert (allowed.evaluate("seen"), other.evaluate("seen")) == (["before", "after"], [])
