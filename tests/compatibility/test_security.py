"""Users and ACLs through the admin clients and tools of Kafka."""

from collections.abc import Iterator
from typing import Any

import confluent_kafka as ck
import pytest
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.error_codes import ErrorCode

from .kafka_tools import run_tool
from .registry import TOOLS

pytestmark = pytest.mark.processes
SHA_256, SHA_512 = ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512
READ, ANY = AclOperation.READ, AclOperation.ANY
LITERAL, PREFIXED, MATCH = ResourcePatternType.LITERAL, ResourcePatternType.PREFIXED, ResourcePatternType.MATCH


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True) as running:
        yield running


@pytest.fixture
def admin(servers: LocalCluster) -> AdminClient:
    return AdminClient({"bootstrap.servers": ",".join(servers.kafka_servers), "log_level": 0})


def results(futures: dict[Any, Any]) -> list[Any]:
    """Return each result, or the number of its error."""

    def result(future: Any) -> Any:
        try:
            return future.result(30)
        except ck.KafkaException as error:
            return error.args[0].code()

    return [result(future) for future in futures.values()]


def test_librdkafka_manages_acls(servers: LocalCluster, admin: AdminClient) -> None:
    orders = AclBinding(ResourceType.TOPIC, "orders", LITERAL, "User:a", "*", READ, AclPermissionType.ALLOW)
    logs = AclBinding(ResourceType.TOPIC, "log-", PREFIXED, "User:a", "*", AclOperation.ALL, AclPermissionType.DENY)
    role = AclBinding(ResourceType.TOPIC, "orders", LITERAL, "Role:dev", "*", READ, AclPermissionType.ALLOW)
    nameless = AclBinding(ResourceType.TOPIC, "orders", LITERAL, "a", "*", READ, AclPermissionType.ALLOW)
    assert results(admin.create_acls([orders, logs, role, nameless])) == [None, None, None, ErrorCode.INVALID_REQUEST]
    matching = AclBindingFilter(ResourceType.TOPIC, "log-1", MATCH, None, None, ANY, AclPermissionType.ANY)
    everything = AclBindingFilter(
        ResourceType.ANY, None, ResourcePatternType.ANY, "User:a", None, ANY, AclPermissionType.ANY
    )
    assert admin.describe_acls(matching).result(30) == [logs]
    with sync.connect(servers) as client:
        assert not client.admin.test_acl("a", "read", "topic:log-1").allowed
        assert client.admin.test_acl("a", "read", "topic:orders").allowed
        assert client.admin.test_acl("Role:dev", "read", "topic:orders").allowed
    of_role = AclBindingFilter(
        ResourceType.ANY, None, ResourcePatternType.ANY, "Role:dev", None, ANY, AclPermissionType.ANY
    )
    assert admin.describe_acls(of_role).result(30) == [role]
    assert results(admin.delete_acls([of_role])) == [[role]]
    assert results(admin.delete_acls([matching, everything])) == [[logs], [logs, orders]]
    assert admin.describe_acls(everything).result(30) == []


def test_librdkafka_manages_users(servers: LocalCluster, admin: AdminClient) -> None:
    def password(name: str, mechanism: Any = SHA_256, iterations: int = 4096) -> UserScramCredentialUpsertion:
        return UserScramCredentialUpsertion(name, ScramCredentialInfo(mechanism, iterations), b"secret")

    changes = [
        password("a"),
        password("a", SHA_512),
        password("b", SHA_512, 20_000),
        UserScramCredentialDeletion("c", SHA_256),
    ]
    altered = admin.alter_user_scram_credentials(changes)
    assert dict(zip(altered, results(altered), strict=True)) == {
        "a": None,
        "b": ErrorCode.UNACCEPTABLE_CREDENTIAL,
        "c": ErrorCode.RESOURCE_NOT_FOUND,
    }
    described = admin.describe_user_scram_credentials().result(30)
    assert [(info.mechanism, info.iterations) for info in described["a"].scram_credential_infos] == [
        (SHA_256, 4096),
        (SHA_512, 4096),
    ]
    assert results(admin.describe_user_scram_credentials(["nobody"])) == [ErrorCode.RESOURCE_NOT_FOUND]
    for mechanism in (SHA_256, SHA_512):
        with sync.connect(servers) as client:
            assert [user.name for user in client.admin.list_users()] == ["a"]
        assert results(admin.alter_user_scram_credentials([UserScramCredentialDeletion("a", mechanism)])) == [None]
    assert admin.describe_user_scram_credentials().result(30) == {}


@pytest.mark.nightly
@pytest.mark.skipif(TOOLS is None, reason="Kafka's command line tools are not installed")
def test_kafkas_tools_manage_both(servers: LocalCluster) -> None:
    who = ("--allow-principal", "User:t")
    run_tool(servers, "kafka-acls", "--add", *who, "--consumer", "--topic", "orders", "--group", "g")
    listed = run_tool(servers, "kafka-acls", "--list", "--topic", "orders")
    assert "(principal=User:t, host=*, operation=READ, permissionType=ALLOW)" in listed
    with sync.connect(servers) as client:
        assert client.admin.test_acl("t", "read", "group:g").allowed
        run_tool(servers, "kafka-acls", "--remove", "--force", *who, "--consumer", "--topic", "orders", "--group", "g")
        assert client.admin.list_acls("t") == ()
    user = ("--entity-type", "users", "--entity-name", "t")
    both = "SCRAM-SHA-256=[iterations=8192,password=x],SCRAM-SHA-512=[password=x]"
    run_tool(servers, "kafka-configs", "--alter", *user, "--add-config", both)
    described = run_tool(servers, "kafka-configs", "--describe", *user)
    assert "SCRAM-SHA-256=iterations=8192, SCRAM-SHA-512=iterations=4096" in described
    run_tool(servers, "kafka-configs", "--alter", *user, "--delete-config", "SCRAM-SHA-256,SCRAM-SHA-512")
    assert "SCRAM" not in run_tool(servers, "kafka-configs", "--describe", "--entity-type", "users")
