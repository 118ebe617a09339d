"""A node writes a dead letter only where the users of its job could expect it."""

import json
from urllib.request import Request, urlopen

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.client import NotAuthorized
from ottla.common.dead_letters import PER_TOPIC_CONFIG, TOPIC_CONFIG
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.helpers.polling import wait_until

from .shared_cluster import Shared, shared

pytestmark = pytest.mark.slow

__all__ = ["shared"]  # fixtures


def reject_one_of_each(shared: Shared, group: str, topics: list[str]) -> dict[str, list[str]]:
    """Return the topics in which the dead letters of each topic are listed."""
    with shared.connect("admin") as client, client.producer() as producer:
        for topic in topics:
            producer.send(topic, b"job")
    with shared.connect("a") as client, client.queue(topics, group=group) as queue:
        for _ in topics:
            queue.take().reject("no")
    with shared.connect("admin") as client:
        found = {topic: wait_until(lambda t=topic: client.admin.list_dead_letters(t, group)) for topic in topics}
        # A job counts as dying for a moment after its dead letter is readable, and the doctor would name its group.
        wait_until(lambda: not any(client.admin.describe_queue(topic, group).dying for topic in topics))
    return {topic: [each.record.topic for each in letters] for topic, letters in found.items()}


def test_each_job_goes_to_the_dead_letters_of_its_own_topic(shared: Shared) -> None:
    assert shared.command("admin", "acl grant a consume b.events")[0] == 0
    found = reject_one_of_each(shared, "a.new", ["b.events", "a.payroll"])
    assert found == {"b.events": ["dlq.b.events"], "a.payroll": ["dlq.a.payroll"]}
    assert "a.new sends" not in shared.command("admin", "doctor")[1]


def test_a_group_keeps_a_named_topic_and_the_doctor_says_that_it_mixes(shared: Shared) -> None:
    with shared.connect("a") as client:
        client.admin.set_queue("a.old", dead_letters="dlq.*")
        client.admin.set_queue("a.old", dead_letters="dlq.a.one")
    assert reject_one_of_each(shared, "a.old", ["a.one", "a.two"]) == {"a.one": ["dlq.a.one"], "a.two": ["dlq.a.one"]}
    remedy = "queue set -g a.old --dead-letters 'dlq.*'"
    assert f"ottla {remedy}" in shared.command("admin", "doctor")[1]
    code, output = shared.command("a", remedy)
    assert (code, "reads only the new topic" in output) == (0, True)
    assert "a.old sends" not in shared.command("admin", "doctor")[1]


@pytest.mark.parametrize("topic", ["dlq.b.jobs", " dlq.b.jobs "])
def test_naming_a_topic_needs_the_permission_to_write_it(shared: Shared, topic: str) -> None:
    with shared.connect("a") as client, pytest.raises(NotAuthorized, match=r"may not write topic:dlq\.b\.jobs"):
        client.admin.set_queue("a.other", dead_letters=topic)


def test_a_consumer_does_not_start_without_the_permission_for_its_dead_letters(shared: Shared) -> None:
    with shared.connect("a") as client, client.producer() as producer:
        producer.send("a.bills", b"bill")
        with client.consumer("a.bills", group="a.billing") as consumer:
            with pytest.raises(NotAuthorized, match=r"acl grant a produce dlq\.b\.bills"):
                consumer.run(lambda _: consumer.stop(), dead_letters="dlq.b.bills")
            assert shared.command("admin", "acl grant a write topic:dlq.b.bills")[0] == 0
            with pytest.raises(NotAuthorized, match="may not create"):
                consumer.run(lambda _: consumer.stop(), dead_letters="dlq.b.bills")
            consumer.run(lambda _: consumer.stop(), dead_letters="dlq.*")


@pytest.mark.parametrize("key", [ApiKey.ALTER_CONFIGS, ApiKey.INCREMENTAL_ALTER_CONFIGS])
def test_the_same_holds_for_kafkas_tools(shared: Shared, key: ApiKey) -> None:
    request = request_class(key, 1)
    resource = inner(request, "resources")
    operation = {"config_operation": 0} if key is ApiKey.INCREMENTAL_ALTER_CONFIGS else {}
    with shared.kafka("a") as raw:
        for topic, error in (("dlq.b.jobs", 29), ("dlq.a.jobs", 0)):
            config = inner(resource, "configs")(name="errors.deadletterqueue.topic.name", value=topic, **operation)
            change = resource(resource_type=32, resource_name="a.java", configs=(config,))
            assert [
                each.error_code for each in raw.ask(request(resources=(change,), validate_only=False)).responses
            ] == [error]


def test_the_default_name_cannot_take_effect_without_that_permission(shared: Shared) -> None:
    """The default name of the group is that of the dead letters of its first topic, which is another team's."""
    assert shared.command("admin", "acl grant a consume b.news")[0] == 0
    reject_one_of_each(shared, "a.mixed", ["b.news"])
    request = request_class(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1)
    resource = inner(request, "resources")
    with shared.kafka("a") as raw:

        def alter(group: str, changes: dict[str, str | None]) -> int:
            configs = tuple(
                inner(resource, "configs")(name=name, value=value, config_operation=int(value is None))
                for name, value in changes.items()
            )
            change = resource(resource_type=32, resource_name=group, configs=configs)
            return raw.ask(request(resources=(change,), validate_only=False)).responses[0].error_code

        invalid_config = 40
        assert alter("a.mixed", {PER_TOPIC_CONFIG: "false"}) == invalid_config
        assert alter("a.mixed", {PER_TOPIC_CONFIG: None}) == invalid_config
        assert alter("a.unused", {PER_TOPIC_CONFIG: " FALSE"}) == invalid_config
        assert alter("a.mixed", {PER_TOPIC_CONFIG: "false", TOPIC_CONFIG: "dlq.a.mixed"}) == 0
        assert alter("a.mixed", {PER_TOPIC_CONFIG: None}) == 0
        assert alter("a.mixed", {PER_TOPIC_CONFIG: "true"}) == 0
        assert alter("a.unused", {PER_TOPIC_CONFIG: "true"}) == alter("a.unused", {TOPIC_CONFIG: None}) == 0
    with shared.connect("a") as client:  # deleting a name that is not set changes nothing
        assert {each.name: each.value for each in client.admin.group_config("a.unused")}[PER_TOPIC_CONFIG] == "true"


def remedies(shared: Shared, team: str) -> dict[str, str]:
    """Return the remedy for each group of which a team sees a problem."""
    request = Request(f"http://{shared.running.servers[0]}/v1/problems")
    request.add_header("Authorization", f"Bearer {shared.tokens[team]}")
    with urlopen(request, timeout=60) as response:
        return {each["facts"].get("group"): each["hint"] for each in json.load(response)["problems"]}


def test_a_team_sees_only_its_own_problems(shared: Shared) -> None:
    reject_one_of_each(shared, "a.seen", ["a.watched"])
    assert wait_until(lambda: remedies(shared, "a").get("a.seen")).startswith("Find out why they failed")
    assert remedies(shared, "b") == {}


def test_a_team_gets_a_remedy_that_it_may_follow_for_a_queue_on_a_foreign_topic(shared: Shared) -> None:
    assert shared.command("admin", "acl grant a consume b.lent")[0] == 0
    reject_one_of_each(shared, "a.guest", ["b.lent"])
    assert shared.command("a", "queue dead b.lent -g a.guest")[0] != 0
    remedy = wait_until(lambda: remedies(shared, "a").get("a.guest"), accept=lambda it: it and "queue dead" in it)
    assert remedy.startswith("This user may not read them in dlq.b.lent.")
    assert shared.command("a", remedy.rpartition(": ottla ")[2].replace("TOPIC", "dlq.a.guest"))[0] == 0
