"""Mode trial permits everything, and lists each request that mode on would refuse until its client has changed."""

import itertools
import urllib.request
from collections.abc import Iterator

import pytest

from ottla.broker.api.security.handlers import list_refusals
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.security import trial as trial_module
from ottla.broker.security.authorizer import Authorizer
from ottla.broker.security.trial import NO_LOGIN, MissingPermission, Trial, TrialClient
from ottla.client import sync
from ottla.client.cluster.connection import program
from ottla.client.testing import LocalCluster, cluster
from ottla.client.version import VERSION
from ottla.protocol.security.requests import Refusal
from ottla.raft.metadata.image import AclEntry, Security
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw

READ = MissingPermission("read", "topic", "orders")
A, NOBODY = TrialClient("User:a", "p", "h"), TrialClient("User:ANONYMOUS", "p", "h")


def test_refusals_are_counted_until_the_client_logs_in() -> None:
    trial = Trial(itertools.count().__next__)
    for source in (NOBODY, A, NOBODY):
        trial.note(source, READ)
    assert list(trial) == [(NOBODY, READ, (2, 2)), (A, READ, (1, 1))]
    trial.logged_in(TrialClient("User:a", "p", "other"), "User:ANONYMOUS")
    assert len(list(trial)) == 2, "the program at this address has not moved"
    trial.logged_in(A, "User:ANONYMOUS")
    assert list(trial) == [(A, READ, (1, 1))]
    trial.forget()
    assert not list(trial)


def test_only_so_many_are_remembered_and_others_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trial_module, "SHOWN_MAX", 2)
    trial = Trial(lambda: 0)
    for name in "abca":
        trial.note(A, MissingPermission("read", "topic", name))
    assert ([lack.name for _, lack, _ in trial], trial.left_out) == (["a", "b"], 1)
    trial.logged_in(A, "User:a")
    trial.note(A, READ)
    assert [lack.name for _, lack, _ in trial] == ["orders"], "there is room again"


def test_a_refusal_is_not_listed_once_it_is_allowed() -> None:
    trial = Trial(lambda: 0)
    for lack in (
        NO_LOGIN,
        READ,
        MissingPermission("create", "topic", "new"),
        MissingPermission("write", "topic", "orders"),
    ):
        trial.note(A, lack)
    acls = {("topic", "orders", "read"), ("cluster", "kafka-cluster", "create")}
    entries = (AclEntry(kind, name, "literal", "User:a", "*", operation, "allow") for kind, name, operation in acls)  # type: ignore[arg-type]
    found = list_refusals(trial, Authorizer(Security(acls=frozenset(entries)))).refusals
    assert [(each.operation, each.name) for each in found] == [("log-in", ""), ("write", "orders")]


def test_a_refusal_is_not_listed_once_it_is_allowed_to_a_role() -> None:
    trial = Trial(lambda: 0)
    trial.note(A, READ, frozenset({"dev"}))
    acls = frozenset({AclEntry("topic", "orders", "literal", "Role:dev", "*", "read", "allow")})
    assert len(list_refusals(trial, Authorizer(Security())).refusals) == 1
    assert list_refusals(trial, Authorizer(Security(acls=acls))).refusals == ()


# --- on a node -------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    file = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(kafka=True, secret_file=str(file), offsets_topic_num_partitions=1) as running:
        with sync.connect(running) as client:
            client.admin.create_topic("orders", partitions=1)
            client.admin.set_offsets("first", {("orders", 0): 0})  # loads the group coordinator
            client.admin.add_user("a", "secret")
            client.admin.add_user("admin", "secret", is_super=True)
            client.admin.grant("a", "read", "topic:orders")
            client.admin.set_security_mode("trial")
        yield running


@pytest.fixture
def admin(servers: LocalCluster) -> Iterator[sync.Client]:
    with sync.connect(servers, user="admin", password="secret") as client:
        client.admin.list_refusals(forget=True)
        yield client


def lacks(found: tuple[Refusal, ...]) -> set[tuple[str, str, str]]:
    return {(each.principal.removeprefix("User:"), each.operation, each.name) for each in found}


def test_the_sdk_is_served_and_noted(servers: LocalCluster, admin: sync.Client) -> None:
    with sync.connect(servers, user="a", password="secret") as client, client.producer() as producer:
        producer.send("orders", b"1")
        with client.consumer("orders", group="g") as consumer:
            assert next(iter(consumer)).value == b"1"
    found = admin.admin.list_refusals()
    assert not found.unanswered
    assert lacks(found.refusals) == {("a", "write", "orders"), ("a", "read", "g"), ("a", "describe", "g")}
    assert {each.program.split()[0] for each in found.refusals} == {"Ottla"}
    admin.admin.grant("a", "read", "group:g")
    assert lacks(admin.admin.list_refusals().refusals) == {("a", "write", "orders")}
    with sync.connect(servers) as stranger:
        stranger.admin.list_users()
        assert ("ANONYMOUS", "log-in", "") not in lacks(admin.admin.list_refusals().refusals), "it secures the cluster"
        assert [topic.name for topic in stranger.admin.list_topics() if topic.name == "orders"] == ["orders"]
    assert ("ANONYMOUS", "log-in", "") in lacks(admin.admin.list_refusals().refusals)


def test_another_program_of_the_machine_stays_in_the_list(
    servers: LocalCluster, admin: sync.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.client.cluster.connection.PROGRAM", program(["/srv/billing.py", "--fast"]))
    with sync.connect(servers) as stranger:
        stranger.admin.list_topics()
    monkeypatch.setattr("ottla.client.cluster.connection.PROGRAM", program(["/usr/bin/ottla", "secure", "on"]))
    with sync.connect(servers, user="admin", password="secret") as command:
        (found,) = {each.program for each in command.admin.list_refusals().refusals}
    assert found.split()[::2] == ["Ottla", "billing.py"]
    assert program(["/usr/bin/ottla", "consume", "orders"]) == f"{VERSION} ottla consume"
    assert program(["-c"]) == program([""]) == program([]) == program(["/srv/\n"]) == VERSION


def test_requests_over_http_are_served_and_noted(servers: LocalCluster, admin: sync.Client) -> None:
    url = f"http://{servers.servers[0]}/v1/topics/orders/records"
    request = urllib.request.Request(url, b'{"value": {"data": 1}}', {"content-type": "application/json"})
    with urllib.request.urlopen(request, timeout=30) as response:
        assert response.status == 200
    assert ("ANONYMOUS", "write", "orders") in lacks(admin.admin.list_refusals().refusals)
    with urllib.request.urlopen(f"http://{servers.servers[0]}/metrics", timeout=30):
        assert ("ANONYMOUS", "describe", "kafka-cluster") in lacks(admin.admin.list_refusals().refusals)


def test_kafka_clients_are_served_and_noted(servers: LocalCluster, admin: sync.Client) -> None:
    metadata, groups = request_class(ApiKey.METADATA, 1), request_class(ApiKey.DESCRIBE_GROUPS, 0)
    topics = tuple(metadata.__dataclass_fields__["topics"].type.__args__[0].__args__[:1])
    with Raw(servers.kafka_servers[0]) as raw:
        for _ in range(2):  # the second answer comes from a cache
            admin.admin.list_refusals(forget=True)
            assert raw.ask(metadata(topics=(topics[0](name="orders"),))).topics[0].error_code == 0
            assert lacks(admin.admin.list_refusals().refusals) == {
                ("ANONYMOUS", "log-in", ""),
                ("ANONYMOUS", "describe", "orders"),
            }
        assert raw.ask(groups(groups=("g",))).groups[0].error_code == 0
    assert ("ANONYMOUS", "describe", "g") in lacks(admin.admin.list_refusals().refusals)
    with Raw(servers.kafka_servers[0]) as raw:
        assert raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN")).error_code == 0
        login = request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=b"\0a\0secret")
        assert raw.ask(login).error_code == 0
    assert not admin.admin.list_refusals().refusals, "the same program has logged in"


def test_another_mode_forgets_the_list(servers: LocalCluster, admin: sync.Client) -> None:
    with sync.connect(servers) as stranger:
        stranger.admin.list_topics()
    assert admin.admin.list_refusals().refusals
    admin.admin.set_security_mode("open")
    admin.admin.set_security_mode("trial")
    assert not admin.admin.list_refusals().refusals
