"""While nodes are silent, figures are lower bounds or unknown, and never look like a loss or like 0."""

import json
import urllib.request

import pytest

from ottla.client import sync
from ottla.client.testing import cluster
from tests.cli.terminal import ottla
from tests.helpers.polling import wait_until

pytestmark = pytest.mark.slow


def test_the_trash_a_deletion_and_the_topics_say_what_they_do_not_know(monkeypatch):
    with cluster(3, offsets_topic_num_partitions=1) as running, sync.connect(running.servers[0]) as client:

        def get(path):
            with urllib.request.urlopen(f"http://{running.servers[0]}{path}") as response:
                return json.load(response)

        monkeypatch.setenv("OTTLA_SERVERS", running.servers[0])
        lost = {}
        for name in ("old", "live"):
            client.admin.create_topic(name, 3, 1)
            with client.producer() as producer:
                for number in range(3):
                    producer.send_columns(name, [b"tea"] * 100, partition=number)
            lost[name] = [
                it.state.partition for it in client.admin.describe_topic(name).partitions if it.state.leader == 3
            ]
            assert len(lost[name]) == 1
        client.admin.delete_topic("old")
        wait_until(lambda: [it["records"] for it in get("/v1/trash")["items"] if not it["problem"]] == [300])

        running.kill(3)
        wait_until(lambda: get("/v1/topics?match=live")["topics"][0]["leaderless"] == 1)
        wait_until(lambda: [it["silent_nodes"] for it in get("/v1/trash")["items"]] == [[3]])
        (item,) = get("/v1/trash")["items"]
        assert (item["records"], item["records_bound"], item["bytes_bound"]) == (200, "at-least", "at-least")
        assert item["problem"] == f"n3 does not respond, so the records of old-{lost['old'][0]} are unknown"
        assert "at least 200" in ottla("topic ls --deleted")
        wait_until(lambda: "At least 200 records of live would go." in get("/v1/topics/live/losses")["warnings"])

        running.kill(2)
        wait_until(lambda: get("/v1/topics?match=live")["topics"][0]["leaderless"] is None)
