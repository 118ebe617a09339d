"""A reader that resumes with an event id or a cursor learns that compaction has removed tombstones which it needed."""

import json
import urllib.error
import urllib.request
from itertools import count

import pytest

from ottla.client import sync
from ottla.client.testing import cluster
from tests.helpers.polling import wait_until

from .event_stream import EVENTS, parsed

pytestmark = pytest.mark.slow

MISSED = "OTTLA-TOMBSTONES-MISSED"
CONFIG = {
    "cleanup.policy": "compact",
    "segment.ms": 100,
    "min.cleanable.dirty.ratio": 0,
    "delete.retention.ms": 100,
    "key.index": "true",
}
numbers = count()


class Table:
    """A compacted topic that has values for the keys a, b, c and d."""

    def __init__(self, servers, producer, name):
        self._url, self._producer, self._name = f"http://{next(iter(servers))}/v1/topics/{name}", producer, name
        for key in "abcd":
            self.send(key, "1")

    def send(self, key, value):
        self._producer.send(self._name, value, key=key)
        self._producer.flush()

    def get(self, path, headers=None):
        request = urllib.request.Request(f"{self._url}/{path}", headers=headers or {})
        try:
            response = urllib.request.urlopen(request, timeout=120)
        except urllib.error.HTTPError as refused:
            response = refused
        with response:
            return response.read().decode()

    def page(self, query):
        return json.loads(self.get(f"records?{query}"))

    def next_event(self, path, seen=""):
        (event,) = parsed(self.get(f"{path}limit=1", EVENTS | ({"Last-Event-ID": seen} if seen else {})))
        return event

    def delete_and_compact(self, key):
        def is_gone():
            self.send("other", "1")
            return key not in [record["key"]["data"] for record in self.page("limit=10000")]

        self.send(key, None)
        wait_until(is_gone)


@pytest.fixture(scope="module")
def servers():
    with cluster(log_cleaner_backoff_ms=100) as running:
        yield running


@pytest.fixture
def table(servers):
    with sync.connect(servers) as client, client.producer(key=str, value=str) as producer:
        client.admin.create_topic(name := f"table{next(numbers)}", partitions=1, config=CONFIG)
        yield Table(servers, producer, name)


@pytest.mark.parametrize("path", ["records?", "records?partition=0&"])
def test_an_event_id_from_before_a_removal_gets_one_error(table, path):
    seen = table.next_event(path).identity
    table.delete_and_compact("a")
    for old in (seen, seen.rpartition("~")[0]):  # the second is as release 0.5.0 has sent it
        error = table.next_event(path, old)
        assert (error.name, error.data.get("code")) == ("error", MISSED)
        assert table.next_event(path, error.identity).data["key"]["data"] == "b"


@pytest.mark.parametrize("path", ["records?", "records?partition=0&"])
def test_a_reader_that_began_after_a_removal_resumes_below_it(table, path):
    table.delete_and_compact("a")
    assert table.next_event(path, table.next_event(path).identity).data["key"]["data"] == "c"
    assert table.next_event("records?partition=0&", "0:1").data["key"]["data"] == "c"
    first = table.page("page=first&limit=1")
    assert table.page(f"page={first['next']}&limit=1")["records"][0]["key"]["data"] == "c"
    assert table.next_event("records?", first["live"]).data["key"]["data"] == "c"


def test_a_cursor_from_before_a_removal_is_refused(table):
    first = table.page("page=first&limit=1")
    second = table.page(f"page={first['next']}&limit=1")
    table.delete_and_compact("a")
    refusal = table.page(f"page={second['next']}")
    assert refusal.get("code") == MISSED
    assert "page=first" in refusal["hint"]
    assert table.next_event("records?", second["live"]).data.get("code") == MISSED


def test_a_follower_of_a_key_learns_that_its_value_is_gone(table):
    seen = {key: table.next_event(f"keys/{key}/history?").identity for key in "ab"}
    table.delete_and_compact("a")
    error = table.next_event("keys/a/history?", seen["a"])
    assert (error.name, error.data.get("code")) == ("error", MISSED)
    for key, identity in (("a", error.identity), ("b", seen["b"])):
        table.send(key, "2")
        assert table.next_event(f"keys/{key}/history?", identity).data["value"]["data"] == 2
