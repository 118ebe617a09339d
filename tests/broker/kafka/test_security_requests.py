"""ACLs and users in the requests of Kafka's clients."""

import hashlib
from pathlib import Path
from typing import Any, get_args

import pytest

from ottla.broker.kafka.codec.acls import OPERATIONS, PATTERN_TYPES, PERMISSIONS, RESOURCE_TYPES
from ottla.broker.kafka.versions import ApiKey
from ottla.client import sync
from ottla.client.testing import cluster
from ottla.log.model import BrokerId
from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security import requests as messages
from ottla.protocol.security.requests import (
    AclEntry,
    AclFilter,
    DeleteAclsResponse,
    ListAclsResponse,
    ListUsersResponse,
    UserDescription,
    UserFailure,
    UsersAltered,
)
from ottla.protocol.security.scram import credential_for
from ottla.raft.metadata import image

from .fake_view import FakeView, handled
from .kio_bytes import inner, request_class
from .node import Raw

ORDERS = AclEntry("topic", "orders", "literal", "User:a", "*", "read", "allow")
LOGS = AclEntry("topic", "log-", "prefixed", "User:a", "*", "write", "deny")
ANYTHING = {
    "resource_type_filter": 1,
    "resource_name_filter": None,
    "pattern_type_filter": 1,
    "principal_filter": None,
    "host_filter": None,
    "operation": 1,
    "permission_type": 1,
}


def creation(**changes: Any) -> Any:
    fields = {
        "resource_type": 2,
        "resource_name": "orders",
        "resource_pattern_type": 3,
        "principal": "User:a",
        "host": "*",
        "operation": 3,
        "permission_type": 3,
    }
    return inner(request_class(ApiKey.CREATE_ACLS, 3), "creations")(**{**fields, **changes})


def test_every_name_has_a_number_and_the_quorum_knows_the_same_names() -> None:
    for name, numbers in (
        ("ResourceType", RESOURCE_TYPES),
        ("PatternType", PATTERN_TYPES),
        ("Operation", OPERATIONS),
        ("Permission", PERMISSIONS),
    ):
        assert set(numbers.values()) == set(get_args(getattr(messages, name))) == set(get_args(getattr(image, name)))


async def test_entries_are_created_one_by_one() -> None:
    wrong = (
        {"resource_type": 1},
        {"resource_pattern_type": 2},
        {"operation": 1},
        {"permission_type": 0},
        {"resource_name": ""},
        {"principal": "a"},
        {"resource_type": 4},
        {"host": "h" * 256},
    )
    view = FakeView(ConfigsAltered(1))
    last = creation(resource_name="log-", resource_pattern_type=4, operation=4, permission_type=2)
    creations = (creation(), *(creation(**fields) for fields in wrong), last)
    results = (await handled(view, request_class(ApiKey.CREATE_ACLS, 3)(creations=creations)))["results"]
    assert [result["error_code"] for result in results] == [0, *[ErrorCode.INVALID_REQUEST] * len(wrong), 0]
    assert all(result["error_message"] for result in results[1:-1])
    assert [request.entries for request in view.asked] == [(ORDERS, LOGS)]
    view = FakeView(ErrorCode.POLICY_VIOLATION)
    results = (await handled(view, request_class(ApiKey.CREATE_ACLS, 3)(creations=creations[:2])))["results"]
    assert [result["error_code"] for result in results] == [ErrorCode.POLICY_VIOLATION, ErrorCode.INVALID_REQUEST]


async def test_entries_are_listed_by_pattern() -> None:
    other = AclEntry("topic", "orders", "literal", "User:b", "10.0.0.1", "all", "allow")
    view = FakeView(ListAclsResponse("open", (LOGS, ORDERS, other)))
    response = await handled(view, request_class(ApiKey.DESCRIBE_ACLS, 3)(**ANYTHING))
    assert [(each["resource_name"], each["pattern_type"], len(each["acls"])) for each in response["resources"]] == [
        ("log-", 4, 1),
        ("orders", 3, 2),
    ]
    assert (
        response["resources"][1]["acls"][1] | {"host": "10.0.0.1", "operation": 2}
        == response["resources"][1]["acls"][1]
    )
    [asked] = view.asked
    assert asked.selected == AclFilter()
    wrong = await handled(view, request_class(ApiKey.DESCRIBE_ACLS, 3)(**{**ANYTHING, "operation": 0}))
    assert (wrong["error_code"], wrong["resources"]) == (ErrorCode.INVALID_REQUEST, [])


async def test_a_removed_entry_is_in_the_result_of_each_filter_that_selects_it() -> None:
    view = FakeView(DeleteAclsResponse(1, (LOGS, ORDERS)))
    schema = request_class(ApiKey.DELETE_ACLS, 3)
    one = inner(schema, "filters")
    match = {"resource_type_filter": 2, "resource_name_filter": "log-1", "pattern_type_filter": 2}
    filters = (one(**ANYTHING), one(**{**ANYTHING, "permission_type": 9}), one(**{**ANYTHING, **match}))
    results = (await handled(view, schema(filters=filters)))["filter_results"]
    names = [[acl["resource_name"] for acl in result["matching_acls"]] for result in results]
    assert names == [["log-", "orders"], [], ["log-"]]
    assert [result["error_code"] for result in results] == [0, ErrorCode.INVALID_REQUEST, 0]
    [asked] = view.asked
    assert asked.filters == (AclFilter(), AclFilter("topic", "log-1", "match"))


def upsertion(name: str, mechanism: int = 1, iterations: int = 4096, salt: bytes = b"salt") -> Any:
    salted = hashlib.pbkdf2_hmac("sha256" if mechanism == 1 else "sha512", b"secret", salt or b"-", iterations)
    one = inner(request_class(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0), "upsertions")
    return one(name=name, mechanism=mechanism, iterations=iterations, salt=salt, salted_password=salted)


async def test_the_quorum_gets_keys_instead_of_salted_passwords() -> None:
    schema = request_class(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0)
    deletion = inner(schema, "deletions")
    view = FakeView(UsersAltered(1, (UserFailure("gone", ErrorCode.RESOURCE_NOT_FOUND, "there is no user gone"),)))
    upsertions = (
        upsertion("a"),
        upsertion("a", 2),
        upsertion("twice"),
        upsertion("twice"),
        upsertion("few", iterations=4095),
        upsertion("many", iterations=16385),
        upsertion("", 1),
        upsertion("unsalted", salt=b""),
        upsertion("odd", 3),
    )
    deletions = (deletion(name="gone", mechanism=1), deletion(name="odd", mechanism=1))
    results = (await handled(view, schema(deletions=deletions, upsertions=upsertions)))["results"]
    assert {result["user"]: result["error_code"] for result in results} == {
        "a": 0,
        "gone": ErrorCode.RESOURCE_NOT_FOUND,
        "twice": ErrorCode.DUPLICATE_RESOURCE,
        "few": ErrorCode.UNACCEPTABLE_CREDENTIAL,
        "many": ErrorCode.UNACCEPTABLE_CREDENTIAL,
        "": ErrorCode.UNACCEPTABLE_CREDENTIAL,
        "unsalted": ErrorCode.UNACCEPTABLE_CREDENTIAL,
        "odd": ErrorCode.UNSUPPORTED_SASL_MECHANISM,
    }
    [asked] = view.asked
    gone, a = asked.changes
    assert (gone.name, gone.without, gone.credentials) == ("gone", ("SCRAM-SHA-256",), ())
    assert a.credentials == tuple(
        credential_for(mechanism, "secret", b"salt", 4096)
        for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512")  # type: ignore[arg-type]
    )


def test_no_salted_password_is_stored() -> None:
    asked = upsertion("a")
    schema = request_class(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0)
    with cluster(kafka=True) as running:
        with Raw(running.kafka_servers[0]) as raw:
            [result] = raw.ask(schema(deletions=(), upsertions=(asked,))).results
        assert result.error_code == 0
        with sync.connect(running) as client:
            [directory] = [each.value for each in client.admin.broker_config(BrokerId(1)) if each.name == "data"]
        stored = b"".join(file.read_bytes() for file in Path(directory).rglob("*") if file.is_file())
    assert credential_for("SCRAM-SHA-256", "secret", b"salt", 4096).stored_key in stored
    assert asked.salted_password not in stored


@pytest.mark.parametrize("users", [None, ("a", "b", "b", "missing")])
async def test_credentials_are_described_without_keys(users: tuple[str, ...] | None) -> None:
    schema = request_class(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, 0)
    found = (UserDescription("a", False, (("SCRAM-SHA-512", 8192),)), UserDescription("b", False, ()))
    view = FakeView(ListUsersResponse("open", found))
    asked = None if users is None else tuple(inner(schema, "users")(name=name) for name in users)
    results = (await handled(view, schema(users=asked)))["results"]
    assert results[0]["credential_infos"] == [{"mechanism": 2, "iterations": 8192}]
    errors = {result["user"]: result["error_code"] for result in results}
    if users is None:
        assert errors == {"a": 0, "b": 0}
    else:
        assert errors == {"a": 0, "b": ErrorCode.DUPLICATE_RESOURCE, "missing": ErrorCode.RESOURCE_NOT_FOUND}
