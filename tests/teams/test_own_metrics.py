"""A team scrapes the series of its own topics and groups, and a producer needs only its permission to write."""

import json
import urllib.error
import urllib.request

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.helpers.confluent_records import AVRO
from tests.helpers.polling import wait_until

from .shared_cluster import Shared, shared

pytestmark = pytest.mark.slow

__all__ = ["shared"]  # fixtures

PAGES = ("/metrics", "/metrics/kafka", "/metrics/kafka?scope=cluster")
ODD = 'a.x",topic="a.\\n\\'
DISGUISED = 'b.x",consumergroup="a.readers'


def call(shared: Shared, user: str, path: str, body: object = None) -> tuple[int, str]:
    headers = {"Authorization": f"Bearer {shared.tokens[user]}", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    try:
        with urllib.request.urlopen(
            urllib.request.Request(f"http://{shared.running.servers[0]}{path}", data, headers)
        ) as got:
            return got.status, got.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def series(shared: Shared, user: str, path: str) -> list[tuple[str, dict[str, str]]]:
    status, text = call(shared, user, path)
    assert status == 200
    return [(each.name, each.labels) for family in text_string_to_metric_families(text) for each in family.samples]


def test_a_team_gets_exactly_its_own_series(shared: Shared) -> None:
    with shared.connect("admin") as client:
        for team in "ab":
            client.admin.create_topic(f"{team}.orders")
            for group in ("a.readers", "b.readers", ODD, DISGUISED):
                client.admin.set_offsets(group, {(f"{team}.orders", 0): 0})
    for team in "ab":
        assert call(shared, team, f"/v1/queues/{team}.orders", {"value": {"data": 1}})[0] == 200
        assert call(shared, team, f"/v1/queues/{team}.orders/groups/{team}.workers/leases", {"wait_s": 60})[0] == 200

    def is_own(labels: dict[str, str]) -> bool:
        names = [labels[each] for each in ("topic", "group", "consumergroup") if each in labels]
        return bool(names) and all(name.startswith(("a.", "dlq.a.")) for name in names)

    for path in PAGES:
        wait_until(lambda path=path: any(it.get("consumergroup") == ODD for _, it in series(shared, "a", path)))
        assert series(shared, "a", path) == [each for each in series(shared, "admin", path) if is_own(each[1])]
        assert "b." not in "".join(line for line in call(shared, "a", path)[1].splitlines() if line[0] != "#")
    assert any(labels.get("group") == "a.workers" for _, labels in series(shared, "a", "/metrics"))


def test_a_user_without_topics_and_groups_is_refused(shared: Shared) -> None:
    shared.add_user("nobody")
    for path in PAGES:
        status, body = call(shared, "nobody", path)
        assert (status, json.loads(body)["code"]) == (403, "OTTLA-CLUSTER-AUTHORIZATION-FAILED")


def test_a_user_who_may_only_write_encodes_by_the_subject_and_is_refused_nothing(shared: Shared) -> None:
    shared.add_user("writer")
    (shared.directory / "order.json").write_text('{"id": 1, "item": "tea"}')
    assert shared.command("admin", "topic create a.typed")[0] == 0
    assert shared.command("admin", "acl grant writer write topic:a.typed")[0] == 0
    assert call(shared, "a", "/subjects/a.typed-value/versions", {"schema": AVRO})[0] == 200
    assert shared.command("writer", "produce a.typed < order.json")[0] == 0
    assert call(shared, "writer", "/v1/topics/a.typed/records", {"value": {"data": {"id": 1, "item": "tea"}}})[0] == 200
    with shared.connect("a") as client, client.consumer("a.typed") as consumer:
        assert [record.value[5:] for record in consumer.read_to_end()] == [b"\x02\x06tea"] * 2
    assert call(shared, "writer", "/metrics/clients")[0] == 403

    def refusals() -> list[str]:
        lines = shared.command("admin", "audit")[1].splitlines()
        return [line for line in lines if "writer" in line and "refused" in line]

    [refusal] = wait_until(refusals)
    assert "cluster" in refusal


def test_a_user_who_may_only_write_is_told_that_keys_cannot_be_sampled(shared: Shared) -> None:
    shared.add_user("sender")
    assert shared.command("admin", "topic create a.keyed -p 3")[0] == 0
    assert shared.command("admin", "acl grant sender write topic:a.keyed")[0] == 0
    record = {"key": {"type": "STRING", "data": "ann"}, "value": {"data": 1}}
    for user, partitioner, warns in (("sender", "sampled", True), ("sender", None, False), ("a", "sampled", False)):
        status, body = call(shared, user, "/v1/topics/a.keyed/records", record | {"partitioner": partitioner})
        assert (status, "needs the permission read" in body) == (200, warns)
