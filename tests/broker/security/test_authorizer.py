"""The indexed decisions agree with those of a matcher that looks at every entry."""

import random
from itertools import product

import pytest

from ottla.broker.security.authorizer import AuthorizationResult, Authorizer
from ottla.raft.metadata.image import AclEntry, Credential, Operation, Security, User

OPERATIONS: tuple[Operation, ...] = (
    "read",
    "write",
    "delete",
    "alter",
    "describe",
    "alter-configs",
    "describe-configs",
)
HOST = "10.0.0.1"


def entry(name: str, operation: Operation = "read", permission: str = "allow", **others: str) -> AclEntry:
    fields = {"resource_type": "topic", "pattern_type": "literal", "principal": "User:a", "host": "*", **others}
    return AclEntry(name=name, operation=operation, permission=permission, **fields)  # type: ignore[arg-type]


def some_entry(rng: random.Random) -> AclEntry:
    return AclEntry(
        rng.choice(("topic", "topic", "group")),
        rng.choice(("a", "ab", "abc", "b", "*")),
        rng.choice(("literal", "prefixed")),
        rng.choice(("User:a", "User:b", "User:*", "Role:r", "Role:s")),
        rng.choice(("*", HOST, "10.0.0.2")),
        rng.choice((*OPERATIONS, "all")),
        rng.choice(("allow", "allow", "deny")),
    )


def applies(
    each: AclEntry, principal: str, host: str, operation: Operation, kind: str, name: str, roles: frozenset[str]
) -> bool:
    covered = name.startswith(each.name) if each.pattern_type == "prefixed" else each.name in (name, "*")
    wanted = {operation, "all"}
    if each.permission == "allow" and operation == "describe":
        wanted |= {"read", "write", "delete", "alter"}
    if each.permission == "allow" and operation == "describe-configs":
        wanted |= {"alter-configs"}
    mine = each.principal in (principal, "User:*", *(f"Role:{role}" for role in roles)) and each.host in (host, "*")
    return each.resource_type == kind and covered and mine and each.operation in wanted


@pytest.mark.parametrize("seed", range(5))
def test_random_entries_decide_as_for_a_naive_matcher(seed: int) -> None:
    rng = random.Random(seed)
    acls = frozenset(some_entry(rng) for _ in range(rng.randrange(1, 12)))
    authorizer = Authorizer(Security(acls=acls))
    questions = product(
        ("User:a", "User:b", "Role:r"),
        (HOST, "10.0.0.3"),
        OPERATIONS,
        ("topic", "group"),
        ("a", "abcd", "c"),
        (frozenset[str](), frozenset({"r"}), frozenset({"r", "s", "a"})),
    )
    for question in questions:
        matching = [each for each in acls if applies(each, *question)]
        permissions = {each.permission for each in matching}
        decided = authorizer.decide(*question)  # type: ignore[arg-type]
        assert decided.allowed == (permissions == {"allow"}), (question, acls)
        if matching:
            assert decided.entry in matching
        else:
            assert decided == AuthorizationResult(False)


def test_the_rules_by_example() -> None:
    literal, prefixed = entry("ab"), entry("ab", pattern_type="prefixed", operation="write")
    denial = entry("abc", permission="deny", pattern_type="prefixed")
    authorizer = Authorizer(Security(acls=frozenset({literal, prefixed, denial})))
    assert authorizer.decide("User:a", HOST, "read", "topic", "ab") == (True, literal)
    assert authorizer.decide("User:a", HOST, "read", "topic", "abx") == (False, None)
    assert authorizer.decide("User:a", HOST, "write", "topic", "abx") == (True, prefixed)
    assert authorizer.decide("User:a", HOST, "read", "topic", "abcd") == (False, denial)
    assert authorizer.decide("User:a", HOST, "describe", "topic", "abcd") == (True, prefixed), (
        "a denial implies nothing"
    )
    assert authorizer.decide("User:b", HOST, "write", "topic", "ab") == (False, None)


def test_of_several_entries_the_same_one_is_named_on_every_node() -> None:
    operations: tuple[Operation, ...] = ("write", "describe", "read", "delete", "alter")
    for name in "tuvwxyz":  # a set has its elements in any order
        acls = frozenset(entry(name, operation) for operation in operations)
        assert Authorizer(Security(acls=acls)).decide("User:a", HOST, "describe", "topic", name).entry == min(acls)


def test_super_users_may_do_everything() -> None:
    credential = Credential("SCRAM-SHA-256", b"salt", 4096, b"k" * 32, b"k" * 32)
    users = {name: User(1, name == "root", (credential,)) for name in ("root", "a")}
    authorizer = Authorizer(Security(users=users, acls=frozenset({entry("*", "all", "deny", principal="User:*")})))
    assert authorizer.decide("User:root", HOST, "delete", "topic", "t") == (True, None)
    assert not authorizer.decide("User:a", HOST, "delete", "topic", "t").allowed
    assert not authorizer.decide("Role:root", HOST, "delete", "topic", "t").allowed
