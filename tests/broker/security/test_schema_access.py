"""A schema is visible only to users who may use a topic or subject with it, and consumers get all that they need."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster


def record(name: str, *refers: str) -> dict[str, Any]:
    """Return the body that registers a record with a field for each of the other subjects' records."""
    fields = [{"name": f"f{number}", "type": other.rpartition(":")[2]} for number, other in enumerate(refers)]
    schema = {"type": "record", "name": name, "fields": [*fields, {"name": name.lower(), "type": "int"}]}
    references = [{"name": other.rpartition(":")[2], "subject": other, "version": 1} for other in refers]
    return {"schema": json.dumps(schema), "references": references}


SUBJECTS = {
    "Currency": record("Currency"),
    "Money": record("Money", "Currency"),
    "orders-value": record("Order", "Money"),
    "Salary": record("Salary", "Money"),
    "layoffs-value": record("Layoff", "Salary"),
    "layoffs-key": record("Key"),
    "orders-key": record("Key"),
    "orders-Refund": record("Refund"),  # TopicRecordNameStrategy
    "layoffs-Notice": record("Notice"),
    "Click": record("Click"),  # RecordNameStrategy
}
GRANTS = {
    "nobody": (),
    "reader": ("read", "topic:orders"),
    "writer": ("write", "topic:orders"),
    "repairer": ("read", "topic:dlq.orders"),
    "hr": ("read", "topic:layoffs"),
    "registrar": ("describe", "topic:__schemas"),
}
OF_ORDERS = {"Currency", "Money", "orders-value", "orders-key", "layoffs-key", "orders-Refund"}
VISIBLE = {
    "nobody": set(),
    "reader": {*OF_ORDERS, "Click"},
    "writer": OF_ORDERS,
    "repairer": {*OF_ORDERS, "Click"},
    "hr": {"Currency", "Money", "Salary", "layoffs-value", "layoffs-key", "orders-key", "layoffs-Notice", "Click"},
    "registrar": set(SUBJECTS),
}


class Registry:
    def __init__(self, servers: LocalCluster, tokens: dict[str, str]) -> None:
        self.servers, self.tokens = servers, tokens
        self.versions: dict[str, Any] = {}

    def ask(self, user: str, path: str, body: Any = None, method: str | None = None) -> tuple[int, Any]:
        headers = {"authorization": f"Bearer {self.tokens[user]}", "content-type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.servers.servers[0]}{path}", data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=30) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                return error.code, json.load(error)

    def visible(self, user: str, path: str) -> set[str]:
        return {name for name, found in self.versions.items() if self.ask(user, path.format(**found))[0] == 200}

    def admin(self) -> sync.Client:
        return sync.connect(self.servers, token=self.tokens["admin"])


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    file = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(secret_file=str(file)) as servers:
        with sync.connect(servers) as client:
            for topic in ("orders", "layoffs", "clicks", "dlq.orders"):
                client.admin.create_topic(topic, partitions=1)
            for user in ("admin", *GRANTS):
                client.admin.add_user(user, "long secret", is_super=user == "admin")
                if GRANTS.get(user):
                    client.admin.grant(user, *GRANTS[user])
            tokens = {user: client.admin.add_token(user, expires_s=600) for user in ("admin", *GRANTS)}
            client.admin.set_security_mode("on")
        found = Registry(servers, tokens)
        for subject, body in SUBJECTS.items():
            assert found.ask("admin", f"/subjects/{subject}/versions", body)[0] == 200
            found.versions[subject] = found.ask("admin", f"/subjects/{subject}/versions/1")[1]
        assert found.visible("admin", "/schemas/ids/{id}") == set(SUBJECTS), "and now the node has them in its cache"
        yield found


@pytest.mark.slow
@pytest.mark.parametrize("user", GRANTS)
@pytest.mark.parametrize(
    "path",
    [
        *("/schemas/ids/{id}", "/schemas/ids/{id}/schema", "/schemas/ids/{id}/subjects", "/schemas/ids/{id}/versions"),
        *("/schemas/guids/{guid}", "/schemas/guids/{guid}/ids", "/contexts/:.:/schemas/ids/{id}?subject=orders-value"),
    ],
)
def test_who_sees_which_id(registry: Registry, user: str, path: str) -> None:
    assert registry.visible(user, path) == VISIBLE[user]


def test_a_hidden_id_is_indistinguishable_from_a_missing_one(registry: Registry) -> None:
    hidden = registry.versions["layoffs-value"]["id"]
    status, document = registry.ask("reader", f"/schemas/ids/{hidden}")
    missing = registry.ask("admin", "/schemas/ids/999")
    assert registry.ask("reader", "/schemas/ids/999") == missing
    assert (status, {**document, "message": document["message"].replace(str(hidden), "999")}) == missing


def test_lists_of_a_shared_schema_have_only_the_users_subjects(registry: Registry) -> None:
    path = f"/schemas/ids/{registry.versions['orders-key']['id']}"
    assert registry.ask("admin", f"{path}/subjects")[1] == ["layoffs-key", "orders-key"]
    assert registry.ask("reader", f"{path}/subjects?limit=1")[1] == ["orders-key"]
    assert registry.ask("reader", f"{path}/subjects?offset=1")[1] == []
    assert registry.ask("reader", f"{path}/versions")[1] == [{"subject": "orders-key", "version": 1}]


@pytest.mark.parametrize("end", ["", "/schema"])
def test_a_consumer_follows_references(registry: Registry, end: str) -> None:
    path = "/subjects/{subject}/versions/1" + end
    assert registry.visible("reader", path) == {"orders-value", "orders-key", "Money", "Currency"}
    assert registry.visible("nobody", path) == set()
    hidden, missing = (str(registry.ask("reader", path.format(subject=each))) for each in ("Salary", "Missing"))
    assert hidden == missing.replace("Missing", "Salary")


@pytest.mark.parametrize("path", ["/subjects/{}/versions", "/subjects/{}", "/compatibility/subjects/{}/versions"])
def test_a_reference_reveals_no_hidden_schema(registry: Registry, path: str) -> None:
    for hidden in ("Salary", "layoffs-value", "Missing"):
        assert registry.ask("writer", path.format("orders-value"), record("Order", "Money", hidden))[0] == 403
        assert registry.ask("writer", path.format(":.x:orders-value"), record("Order", f":.:{hidden}"))[0] == 403
    assert registry.ask("writer", path.format("orders-value"), SUBJECTS["orders-value"])[0] == 200


def test_a_new_subject_and_a_deleted_one_make_a_schema_visible(registry: Registry) -> None:
    body, subject = record("Later"), "/subjects/:.later:{}-value"
    number = registry.ask("admin", subject.format("layoffs") + "/versions", body)[1]["id"]
    path = f"/contexts/.later/schemas/ids/{number}"
    assert registry.ask("reader", path)[0] == 404
    for query in ("topic=layoffs", "subject=layoffs-value"):
        assert [registry.ask(user, f"/schemas/ids/{number}?{query}")[0] for user in ("admin", "reader")] == [200, 404]
    registry.ask("admin", subject.format("orders") + "/versions", body)
    assert registry.ask("reader", f"/schemas/ids/{number}?topic=orders")[0] == 200
    assert registry.ask("reader", path)[0] == 200
    assert registry.ask("admin", subject.format("orders"), method="DELETE")[0] == 200
    assert registry.ask("reader", path)[0] == 200, "old records still have this id"


@dataclass
class Visit:
    page: str


@pytest.mark.parametrize("naming", ["topic", "record", "topic-record"])
def test_the_sdk_reads_with_nothing_but_the_topic(registry: Registry, naming: str) -> None:
    kind, topic = ottla.Avro(Visit, subject=naming, name=f"by_{naming.replace('-', '_')}.Visit"), f"visits.{naming}"
    with registry.admin() as admin, admin.producer(value=kind) as producer:
        producer.send(topic, Visit("home"))
        admin.admin.grant("hr", "read", f"topic:{topic}")
    with (
        sync.connect(registry.servers, token=registry.tokens["hr"]) as client,
        client.consumer(topic, start="earliest", value=ottla.Avro()) as consumer,
    ):
        assert next(iter(consumer)).value == {"page": "home"}


def test_a_trial_serves_a_hidden_schema_and_notes_the_permission(registry: Registry) -> None:
    with registry.admin() as admin:
        admin.admin.set_security_mode("trial")
        try:
            for subject in ("layoffs-value", "orders-value", "Money"):
                assert registry.ask("reader", f"/schemas/ids/{registry.versions[subject]['id']}")[0] == 200
            noted = [(each.principal, each.operation, each.name) for each in admin.admin.list_refusals().refusals]
            assert noted == [("User:reader", "describe", "layoffs")]
        finally:
            admin.admin.set_security_mode("on")
