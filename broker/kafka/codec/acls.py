"""Converts between ACL entries and Kafka's wire form, with its numeric codes for resource types and operations."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.requests import AclEntry, AclFilter, Operation, PatternType, Permission, ResourceType

if TYPE_CHECKING:
    from . import requests

RESOURCE_TYPES: dict[int, ResourceType] = {
    2: "topic",
    3: "group",
    4: "cluster",
    5: "transactional-id",
    6: "delegation-token",
    7: "user",
}
PATTERN_TYPES: dict[int, PatternType] = {3: "literal", 4: "prefixed"}
OPERATIONS: dict[int, Operation] = {
    2: "all",
    3: "read",
    4: "write",
    5: "create",
    6: "delete",
    7: "alter",
    8: "describe",
    9: "cluster-action",
    10: "describe-configs",
    11: "alter-configs",
    12: "idempotent-write",
    13: "create-tokens",
    14: "describe-tokens",
    15: "two-phase-commit",
}
PERMISSIONS: dict[int, Permission] = {2: "deny", 3: "allow"}
_ANY = 1
_MATCH = 2


def entry_of(creation: requests.AclCreation) -> AclEntry:
    """Convert one creation of a CreateAcls request to an ACL entry. Raises ApiError: INVALID_REQUEST."""
    return AclEntry(
        _named(RESOURCE_TYPES, creation.resource_type, "resource type"),
        creation.resource_name,
        _named(PATTERN_TYPES, creation.resource_pattern_type, "pattern type"),
        creation.principal,
        creation.host,
        _named(OPERATIONS, creation.operation, "operation"),
        _named(PERMISSIONS, creation.permission_type, "permission type"),
    )


def filter_of(wanted: requests.DescribeAcls | requests.DeleteAclsFilter) -> AclFilter:
    """Convert the filter of a DescribeAcls or DeleteAcls request to an AclFilter. Raises ApiError if it is invalid."""
    pattern = wanted.pattern_type_filter
    return AclFilter(
        _named_or_any(RESOURCE_TYPES, wanted.resource_type_filter, "resource type"),
        wanted.resource_name_filter,
        "match" if pattern == _MATCH else _named_or_any(PATTERN_TYPES, pattern, "pattern type"),
        wanted.principal_filter,
        wanted.host_filter,
        _named_or_any(OPERATIONS, wanted.operation, "operation"),
        _named_or_any(PERMISSIONS, wanted.permission_type, "permission type"),
    )


def fields_of(entry: AclEntry) -> dict[str, Any]:
    """Convert an ACL entry to the fields of a Kafka response, with Kafka's numbers for its types and operation."""
    return {
        "resource_type": _NUMBERS[entry.resource_type],
        "resource_name": entry.name,
        "pattern_type": _NUMBERS[entry.pattern_type],
        "principal": entry.principal,
        "host": entry.host,
        "operation": _NUMBERS_OF_OPERATIONS[entry.operation],
        "permission_type": _NUMBERS[entry.permission],
    }


_NUMBERS = {name: number for names in (RESOURCE_TYPES, PATTERN_TYPES, PERMISSIONS) for number, name in names.items()}
_NUMBERS_OF_OPERATIONS = {name: number for number, name in OPERATIONS.items()}


def _named[NumberedT](names: Mapping[int, NumberedT], number: int, what: str) -> NumberedT:
    if number not in names:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"{number} is no {what} of an ACL entry")
    return names[number]


def _named_or_any[NumberedT](names: Mapping[int, NumberedT], number: int, what: str) -> NumberedT | None:
    return None if number == _ANY else _named(names, number, what)
