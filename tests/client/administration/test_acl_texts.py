"""The texts in which people write permissions, and the entries for which they stand."""

import pytest

from ottla.client.administration.acl_texts import entries_for, principal_of, resource_of, resource_text
from ottla.client.errors import ConfigError


def texts(operations: str, resources: tuple[str, ...] = (), groups: tuple[str, ...] = ()) -> list[str]:
    entries = entries_for("a", operations, resources, groups, "*", "allow")
    assert {(entry.principal, entry.host, entry.permission) for entry in entries} == {("User:a", "*", "allow")}
    return [f"{entry.operation} {resource_text(entry)}" for entry in entries]


def test_bundles_and_single_operations() -> None:
    assert texts("produce", ("t", "logs-*")) == [
        "write topic:t",
        "create topic:t",
        "write topic:logs-*",
        "create topic:logs-*",
    ]
    assert texts("consume", ("topic:t",), ("g",)) == ["read topic:t", "read group:g"]
    assert texts("consume", (), ("*",)) == ["read group:*"]
    assert texts("manage", ("t",)) == [f"{each} topic:t" for each in ("create", "delete", "alter", "alter-configs")]
    assert texts("Consume", ("t",)) == ["read topic:t"]
    assert texts("read, ALTER_CONFIGS", ("group:g*",)) == ["read group:g*", "alter-configs group:g*"]
    assert texts("all", ("cluster", "transactional-id:x")) == ["all cluster", "all transactional-id:x"]


def test_patterns_and_principals() -> None:
    assert resource_of("topic:*")[1:] == ("*", "literal")
    assert resource_of("topic:a*")[1:] == ("a", "prefixed")
    assert resource_of("group:a:b")[1:] == ("a:b", "literal")
    assert [principal_of(who) for who in ("a", "*", "User:a", "Role:a")] == ["User:a", "User:*", "User:a", "Role:a"]


@pytest.mark.parametrize(
    ("operations", "resources", "groups", "message"),
    [
        ("produce", (), (), "no topic, group or other resource is named"),
        ("produce", ("t",), ("g",), "produce needs no permission for groups"),
        ("read", ("t",), (), "'t' is no resource"),
        ("read", ("cluster:x",), (), "'cluster:x' is no resource"),
        ("read", ("topic:t",), ("g",), "only consume and manage take a list of groups"),
        ("produce,consume", ("t",), ("g",), "Grant one after the other"),
        ("write", ("group:g",), (), "a group has no operation 'write'"),
        ("reed", ("topic:t",), (), "there is no operation 'reed'"),
        ("cook", ("t",), (), "there is no operation 'cook'"),
        ("produce", ("",), (), "the name of the topic is empty"),
        ("produce", ("t" * 1025,), (), "the name of the topic has 1025 characters"),
    ],
)
def test_what_makes_no_sense_is_refused(
    operations: str, resources: tuple[str, ...], groups: tuple[str, ...], message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        entries_for("a", operations, resources, groups, "*", "allow")
