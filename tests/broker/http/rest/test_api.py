"""The REST API with three real nodes: its documents, its changes, and its refusals."""

import json
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import pytest

from ottla.broker.http.rest.routes import BY_ROUTE, KEY_ROUTES, document
from ottla.broker.http.route_table import REST
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

from .requests import ask, refused

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    patient = patch("ottla.broker.progress.monitor.WAIT_S", 60.0)  # a busy node would show no lag
    with patient, cluster(nodes=3) as running:
        with sync.connect(running) as client:
            for name, partitions in (("orders", 3), ("logs-a", 1), ("logs-b", 2)):
                client.admin.create_topic(name, partitions=partitions)
            with client.producer() as producer:
                for number in range(30):
                    producer.send("orders", b"tea", partition=number % 3)
            client.admin.set_offsets("billing", {("orders", number): 4 for number in range(3)})
        yield running


def test_the_cluster_with_its_nodes(servers: LocalCluster) -> None:
    found = ask(servers, "/v1/cluster", node=2)
    assert [node["state"] for node in found["nodes"]] == ["ready"] * 3
    assert sum(node["leads_quorum"] for node in found["nodes"]) == 1
    assert found["partitions"]["leaderless"] == 0
    assert found["lag"] == 3 * (10 - 4)
    assert (found["problems"], found["unanswered"], found["security"]) == ([], [], "open")


def test_topics_have_their_metrics_and_come_in_pages(servers: LocalCluster) -> None:
    found = ask(servers, "/v1/topics?sort=-records&limit=2")
    assert [(row["topic"], row["records"]) for row in found["topics"]] == [("orders", 30), ("logs-a", 0)]
    assert [(each["group"], each["lag"]) for each in found["topics"][0]["groups"]] == [("billing", 18)]
    assert found["topics"][0]["bytes"] > 0
    assert (found["total"], found["next"]) == (3, "logs-a")
    rest = ask(servers, f"/v1/topics?sort=-records&limit=2&after={found['next']}")
    assert ([row["topic"] for row in rest["topics"]], rest["next"]) == (["logs-b"], None)
    assert ask(servers, "/v1/topics?match=LOGS&sort=partitions")["total"] == 2
    assert "__consumer_offsets" in {row["topic"] for row in ask(servers, "/v1/topics?internal=true")["topics"]}


def test_a_topic_is_made_shown_changed_and_deleted(servers: LocalCluster) -> None:
    made = ask(servers, "/v1/topics", "POST", {"topic": "new", "partitions": 2, "configs": {"retention.ms": "9000"}})
    assert [len(made["partitions"]), made["partitions"][0]["end"]] == [2, 0]
    settings = {each["name"]: each for each in ask(servers, "/v1/topics/new", node=1)["settings"]}
    assert (settings["retention.ms"]["value"], settings["retention.ms"]["source"]) == ("9000", "topic")
    change = {"configs": {"retention.ms": None, "segment.ms": "7000"}}
    assert ask(servers, "/v1/topics/new/configs?dry_run=true", "PATCH", change) == {"done": False}
    assert ask(servers, "/v1/topics/new/configs", "PATCH", change) == {"done": True}
    settings = {each["name"]: each for each in ask(servers, "/v1/topics/new")["settings"]}
    assert (settings["retention.ms"]["source"], settings["segment.ms"]["value"]) == ("default", "7000")
    assert len(ask(servers, "/v1/topics/new/partitions", "POST", {"total": 5})["partitions"]) == 5
    assert ask(servers, "/v1/topics/new?dry_run=true", "DELETE") == {"done": False}
    assert ask(servers, "/v1/topics/new", "DELETE") == {"done": True}
    assert refused(servers, "/v1/topics/new")[0] == 404


def test_the_offsets_of_a_group_can_be_reset(servers: LocalCluster) -> None:
    body = {"to": "end", "topic": "orders"}
    seen = ask(servers, "/v1/groups/seeker/offsets?dry_run=true", "POST", body)
    assert seen["changes"] == [
        {"topic": "orders", "partition": number, "before": None, "after": 10} for number in range(3)
    ]
    assert "seeker" not in {group["group"] for group in ask(servers, "/v1/groups")["groups"]}
    ask(servers, "/v1/groups/seeker/offsets", "POST", body)
    again = ask(servers, "/v1/groups/seeker/offsets", "POST", {"to": {"1": 3}, "topic": "orders"})
    assert again["changes"] == [{"topic": "orders", "partition": 1, "before": 10, "after": 3}]
    assert ask(servers, "/v1/groups/seeker", "DELETE") == {"done": True}


@pytest.mark.parametrize(
    ("asked", "why"),
    [
        (("/v1/topics?sort=colour",), "sort=colour"),
        (("/v1/topics?limit=0",), "limit=0"),
        (("/v1/topics?limit=many",), "int"),
        (("/v1/topics?what=1",), "what"),
        (("/v1/topics?limit=1&limit=2",), "given twice"),
        (("/v1/topics", "POST", {"topic": "x", "partition": 1}), "partition"),
        (("/v1/topics", "POST", {"partitions": 1}), "topic"),
        (("/v1/groups/g/offsets", "POST", {"to": {"one": 3}, "topic": "orders"}), "'one'"),
        (("/v1/groups/g/offsets", "POST", {"to": {"1": 3}}), "need a topic"),
    ],
)
def test_wrong_input_is_named(servers: LocalCluster, asked: tuple[Any, ...], why: str) -> None:
    status, detail = refused(servers, *asked)
    assert (status, why in detail) == (400, True), detail


def test_the_document_describes_every_request(servers: LocalCluster) -> None:
    from openapi_spec_validator import validate

    found = ask(servers, "/openapi.json")
    assert found == json.loads(json.dumps(document()))
    validate(found)
    assert {(method.upper(), path) for path, item in found["paths"].items() for method in item} == {
        *BY_ROUTE,
        *(route[:2] for route in KEY_ROUTES),
    }
    assert set(REST) == {("GET", "/openapi.json"), *BY_ROUTE}
