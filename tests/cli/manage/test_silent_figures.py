"""While nodes are silent, figures are lower bounds or unknown, and never look like a loss or like 0."""

import json
import urllib.request
from contextlib import suppress
from functools import partial
from urllib.error import HTTPError

import pytest

from ottla.client import sync
from ottla.client.testing import cluster
from tests.cli.terminal import ottla
from tests.helpers.polling import wait_until

pytestmark = pytest.mark.slow


def test_the_trash_a_deletion_and_the_topics_say_what_they_do_not_know(monkeypatch):
    with cluster(3, offsets_topic_num_partitions=1) as running, sync.connect(running.servers[0]) as client:

        def attempt(path):
            with suppress(HTTPError), urllib.request.urlopen(f"http://{running.servers[0]}{path}") as response:
                return json.load(response)

        def get(path):
            return wait_until(lambda: attempt(path))  # a request may fail during an election

        def create_on_all_nodes(name):
            """Return the partition of each node. A node that has only just started may get none."""
            client.admin.create_topic(name, 3, 1)
            placed = {it.state.leader: it.state.partition for it in client.admin.describe_topic(name).partitions}
            if placed.keys() == {1, 2, 3}:
                return placed
            client.admin.delete_topic(name, for_good=True)
            return None

        monkeypatch.setenv("OTTLA_SERVERS", running.servers[0])
        placed = {}
        for name in ("old", "live"):
            placed[name] = wait_until(partial(create_on_all_nodes, name))
            with client.producer() as producer:
                for number in range(3):
                    producer.send_columns(name, [b"tea"] * 100, partition=number)
        client.admin.delete_topic("old")
        wait_until(lambda: [it["records"] for it in get("/v1/trash")["items"] if not it["problem"]] == [300])

        running.kill(3)
        wait_until(lambda: get("/v1/topics?match=live")["topics"][0]["leaderless"] == 1)
        wait_until(lambda: [it["silent_nodes"] for it in get("/v1/trash")["items"]] == [[3]])
        (item,) = get("/v1/trash")["items"]
        assert (item["records"], item["records_bound"], item["bytes_bound"]) == (200, "at-least", "at-least")
        assert item["problem"] == f"n3 does not respond, so the records of old-{placed['old'][3]} are unknown"
        assert "at least 200" in ottla("topic ls --deleted")
        wait_until(lambda: "At least 200 records of live would go." in get("/v1/topics/live/losses")["warnings"])

        running.kill(2)
        wait_until(lambda: get("/v1/topics?match=live")["topics"][0]["leaderless"] is None)
