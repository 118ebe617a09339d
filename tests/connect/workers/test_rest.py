"""The REST interface of workers gives the answers that were recorded from Apache Kafka Connect."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from ottla.client.testing import LocalCluster, cluster
from tests.connect.kafka_connect.story import ANSWERS, STORY, tell
from tests.connect.workers.running import workers

pytestmark = [pytest.mark.slow, pytest.mark.processes]

RECORDED = json.loads(ANSWERS.read_text())
DIFFERENT = {"version", "worker_id", "commit", "kafka_cluster_id", "message", "last_modified", "kafka_offset"}
"""Fields whose values differ by their nature. Transactions need offsets of their own, for example."""
ONLY_ONE = {"code", "hint", "task.class"}
"""Fields that only we have, or only Kafka Connect."""


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


@pytest.fixture(scope="module")
def told(servers: LocalCluster, tmp_path_factory: pytest.TempPathFactory) -> list[Any]:
    """Send the requests of the story, and return our answers."""
    directory = tmp_path_factory.mktemp("story")
    with workers(servers, directory, 1) as (worker,):
        return [response for _, response in tell(worker.url, directory)]


def shape(content: Any) -> Any:
    """Return an answer without the parts that differ by their nature."""
    if isinstance(content, dict):
        kept = {key: shape(value) for key, value in content.items() if key not in ONLY_ONE}
        return {key: "..." if key in DIFFERENT and value is not None else value for key, value in kept.items()}
    return [shape(each) for each in content] if isinstance(content, list) else content


def settings(body: Any) -> dict[str, Any]:
    """Return the type of each setting, and whether it is wrong."""
    each = body["configs"] if isinstance(body, dict) else [{"definition": one} for one in body]
    return {
        one["definition"]["name"]: (one["definition"]["type"], bool(one.get("value", {}).get("errors"))) for one in each
    }


@pytest.mark.parametrize("number", range(len(STORY)), ids=lambda number: f"{number}-{STORY[number].name}")
def test_a_response_matches_that_of_kafka_connect(number: int, told: list[Any]) -> None:
    theirs, ours, path = RECORDED["answers"][number], told[number], STORY[number].path
    assert theirs["request"] == STORY[number].name
    if theirs["status"] == 500:  # mistakes in a request are no errors of the server
        assert ours.status == 400 or path.endswith("/validate")
        return
    assert ours.status == theirs["status"]
    assert ours.headers.keys() == theirs["headers"].keys()
    if path.startswith("/connector-plugins/") and ours.status == 200:
        known = settings(ours.body)
        assert {name: known[name] for name in known.keys() & settings(theirs["body"]).keys()} == {
            name: each for name, each in settings(theirs["body"]).items() if name in known
        }
        assert {"name", "connector.class", "tasks.max", "file"} <= known.keys()
    elif path == "/connector-plugins":  # we have more
        assert [each for each in shape(theirs["body"]) if each not in shape(ours.body)] == []
    elif path == "/admin/loggers/root":
        assert ours.body.keys() == theirs["body"].keys()
    else:
        assert shape(ours.body) == shape(theirs["body"])
