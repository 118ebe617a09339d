"""What a team sees of the clients, the flow and the keys of its own topics, of shared ones, and of the other team's."""

import json
import urllib.request
from typing import Any
from urllib.error import HTTPError

import pytest

import ottla.client
from ottla.client.administration import traffic
from ottla.client.errors import NotAuthorized
from tests.helpers.polling import wait_until

from .shared_cluster import PASSWORD, Shared, shared

__all__ = ["shared"]
pytestmark = pytest.mark.slow
PATHS = ("clients", "flow", "traffic", "partitions/0/frequent-keys")


def get(shared: Shared, user: str, path: str) -> tuple[int, Any]:
    headers = {"Authorization": f"Bearer {shared.tokens[user]}"}
    request = urllib.request.Request(f"http://{shared.running.servers[0]}/v1/{path}", headers=headers)
    try:
        with urllib.request.urlopen(request) as response:
            return response.status, json.load(response)
    except HTTPError as error:
        with error:
            return error.code, json.load(error)


def use(shared: Shared, user: str, topic: str) -> None:
    with shared.connect(user) as client, client.producer() as producer:
        producer.send(topic, b"v", key=b"secret-key")
        with client.consumer(topic, group=f"{user}.readers", start="earliest") as consumer:
            next(consumer)
            consumer.commit()


@pytest.fixture(scope="module", autouse=True)
def _topics(shared: Shared) -> None:
    """Team a owns a.private and a.events. Team b may write and read a.events, and the user watcher may describe it."""
    shared.add_user("watcher")
    for grant in ("b read topic:a.events", "b write topic:a.events", "watcher describe topic:a.events"):
        assert shared.command("admin", f"acl grant {grant}")[0] == 0
    for topic in ("a.private", "a.events"):
        assert shared.command("a", f"topic create {topic}")[0] == 0
        use(shared, "a", topic)
    use(shared, "b", "a.events")


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traffic, "TIMEOUT_S", 60.0)


@pytest.mark.parametrize("path", PATHS)
def test_another_teams_topic_is_refused_as_one_that_does_not_exist(shared: Shared, path: str) -> None:
    assert get(shared, "a", f"topics/a.private/{path}")[0] == 200
    hidden, absent = (get(shared, "b", f"topics/{name}/{path}") for name in ("a.private", "a.absent"))
    assert hidden[0] == absent[0] == 403
    assert hidden[1]["detail"].replace("a.private", "a.absent") == absent[1]["detail"]


async def test_the_nodes_refuse_the_requests_themselves(shared: Shared) -> None:
    async with ottla.client.connect(shared.running.servers, token=shared.tokens["a"]) as owner:
        topic = await owner.cluster.topic("a.private")
    async with ottla.client.connect(shared.running.servers, token=shared.tokens["b"]) as other:
        await other.cluster.refresh_brokers()
        with pytest.raises(NotAuthorized):
            await traffic.topic_clients(other.cluster, [topic])
        with pytest.raises(NotAuthorized):
            await traffic.topic_partitions(other.cluster, topic)
        with pytest.raises(NotAuthorized):
            await traffic.busiest_partitions(other.cluster)


@pytest.mark.parametrize(
    ("user", "seen"), [("admin", {"a", "b"}), ("a", {"a", "b"}), ("b", {"b", "hidden"}), ("watcher", {"hidden"})]
)
def test_only_the_owner_of_a_shared_topic_sees_other_users(shared: Shared, user: str, seen: set[str]) -> None:
    found = get(shared, user, "topics/a.events/clients")[1]
    for role in ("producers", "readers"):
        assert {row["sum_of"] or row["user"] for row in found[role]} == seen
        assert not any(row["host"] or row["software"] or row["client"] for row in found[role] if row["sum_of"])
    code, shown = shared.command(user, "topic show a.events")
    assert (code, "clients of other users" in shown) == (0, "hidden" in seen)


def test_the_flow_of_a_shared_topic_has_only_the_callers_groups_and_producers(shared: Shared) -> None:
    def groups(user: str) -> set[str]:
        return {row["group"] for row in get(shared, user, "topics/a.events/flow")[1]["groups"]}

    def producers() -> list[dict[str, Any]]:
        use(shared, "a", "a.events")
        return get(shared, "watcher", "topics/a.events/flow")[1]["producers"]

    wait_until(lambda: groups("admin") == {"a.readers", "b.readers"})
    assert (groups("a"), groups("b"), groups("watcher")) == ({"a.readers"}, {"b.readers"}, set())
    assert [(row["sum_of"], row["user"], row["host"]) for row in wait_until(producers)] == [("hidden", "", "")]
    assert "a.readers" not in shared.command("b", "topic show a.events --flow")[1]


def test_an_http_client_is_listed_as_its_user(shared: Shared) -> None:
    assert get(shared, "a", "topics/a.private/records")[0] == 200
    assert get(shared, "b", "topics/a.private/records")[0] == 403
    readers = get(shared, "a", "topics/a.private/clients")[1]["readers"]
    assert {(row["user"], row["port"]) for row in readers} == {("a", "http"), ("a", "sdk")}


def test_a_kafka_client_is_listed_as_its_user_unless_it_is_refused(shared: Shared) -> None:
    kafka = pytest.importorskip("confluent_kafka")
    assert shared.command("a", "topic create a.kafka")[0] == 0
    for user in "ab":
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.password": PASSWORD}
        producer = kafka.Producer(
            {"bootstrap.servers": shared.running.kafka_servers[0], "sasl.username": user, **login}
        )
        producer.produce("a.kafka", b"v")
        assert producer.flush(120) == 0
    producers = get(shared, "a", "topics/a.kafka/clients")[1]["producers"]
    assert [(row["user"], row["port"], row["records"]) for row in producers] == [("a", "kafka", 1)]


def test_keys_need_the_permission_to_read(shared: Shared) -> None:
    path = "topics/a.events/partitions/0/frequent-keys"
    assert get(shared, "b", path)[1]["keys"][0]["key"] == "secret-key"
    assert get(shared, "watcher", path)[0] == 403
    code, shown = shared.command("watcher", "topic show a.events --keys 0")
    assert code != 0
    assert "secret-key" not in shown


def test_a_team_sees_no_other_topic_among_the_busiest(shared: Shared) -> None:
    def busiest(user: str) -> set[str]:
        return {row["topic"] for row in get(shared, user, "nodes/1/traffic")[1]["partitions"]}

    assert get(shared, "b", "nodes/all/traffic")[0] == 403
    use(shared, "a", "a.private")
    assert "a.private" not in shared.command("b", "top -n 1")[1]
    shared.add_user("operator")
    assert shared.command("admin", "acl grant operator describe cluster")[0] == 0

    def while_it_is_busy() -> list[set[str]]:
        use(shared, "a", "a.private")
        seen = busiest("operator")
        return [seen] if "a.private" in busiest("admin") else []

    assert wait_until(while_it_is_busy) == [set()]
