"""Finds the commands that let in a client which the cluster would refuse in mode ``on``."""

import re
import shlex
from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from ottla.protocol.security.refusals import resource_text
from ottla.protocol.security.trial import LOG_IN, Refusal

ANONYMOUS = "User:ANONYMOUS"
_CONSUME, _PRODUCE = frozenset({"read", "describe"}), frozenset({"write", "create", "describe"})
"""The operations that these words of ``ottla acl grant`` cover."""
_NAME = re.compile(r"[A-Za-z][A-Za-z0-9._-]*")
_NUMBER = re.compile(r"[-_.]?\d+$")
_SDK = re.compile(r"Ottla \S+ (.+?)(?:\.py)?$")
"""A program that uses the SDK, with the name of its file."""
_SOFTWARE = frozenset(
    {"rdkafka", "kafka-python", "aiokafka", "kafkajs", "producer", "consumer", "Ottla", "HTTP", "curl", "ottla"}
)
"""Names by which programs call themselves that were given no other."""


class UnauthorizedClient(NamedTuple):
    """A client that would be refused."""

    principal: str
    program: str
    host: str


def by_client(refusals: Iterable[Refusal]) -> dict[UnauthorizedClient, list[Refusal]]:
    """Return what each client lacks. The commands that secure the cluster are no clients that have still to move."""
    found: defaultdict[UnauthorizedClient, list[Refusal]] = defaultdict(list)
    for each in refusals:
        if each.principal == ANONYMOUS and each.program.endswith(" ottla secure"):
            continue
        found[UnauthorizedClient(each.principal, each.program, each.host)].append(each)
    return dict(found)


def refused_row(client: UnauthorizedClient, lacks: Sequence[Refusal]) -> dict[str, Any]:
    """Return a client that would be refused as JSON. The command line and HTTP share this."""
    last = datetime.fromtimestamp(max(each.last_ms for each in lacks) / 1000, UTC)
    return {
        "user": client.principal.removeprefix("User:"),
        "client": client.program or None,
        "host": client.host or None,
        "last": last.strftime("%Y-%m-%dT%H:%M:%SZ"),
        "lacks": lacks_text(lacks),
        "remedy": remedy(client, lacks),
    }


def lacks_text(refusals: Iterable[Refusal]) -> str:
    """Return what a client lacks: ``read topic:orders, read group:billing``."""
    lacks = (f"{each.operation} {resource_text(each.resource_type, each.name)}" for each in refusals if _is_acl(each))
    return ", ".join(lacks) or "a login"


def _is_acl(refusal: Refusal) -> bool:
    return refusal.operation != LOG_IN


def remedy(client: UnauthorizedClient, refusals: Sequence[Refusal]) -> str:
    """Return the commands that let a client in, separated by semicolons."""
    commands = []
    who = client.principal.removeprefix("User:")
    if client.principal == ANONYMOUS:
        who = _suggested_name(client.program)
        commands.append(f"ottla user add {who}")
    lacking: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    for each in filter(_is_acl, refusals):
        lacking[each.resource_type, each.name].add(each.operation)
    read = [name for (kind, name), operations in lacking.items() if kind == "topic" and "read" in operations]
    written = [name for (kind, name), operations in lacking.items() if kind == "topic" and "write" in operations]
    groups = [name for (kind, name), operations in lacking.items() if kind == "group" and operations <= _CONSUME]
    if read or groups:
        members = [word for group in groups for word in ("-g", group)]
        commands.append(shlex.join(["ottla", "acl", "grant", who, "consume", *read, *members]))
    if written:
        commands.append(shlex.join(["ottla", "acl", "grant", who, "produce", *written]))
    for (kind, name), operations in lacking.items():
        covered = (_CONSUME if name in (read if kind == "topic" else groups) else frozenset()) | (
            _PRODUCE if kind == "topic" and name in written else frozenset()
        )
        if rest := operations - covered:
            resource = resource_text(kind, name)
            commands.append(shlex.join(["ottla", "acl", "grant", who, ",".join(sorted(rest)), resource]))
    return "; ".join(commands)


def _suggested_name(program: str) -> str:
    """Return a name for the user of a client, from its client id if that has one."""
    of_sdk = _SDK.match(program)
    found = _NAME.match(program if of_sdk is None else of_sdk[1])
    name = "" if found is None else _NUMBER.sub("", found[0])
    return "NAME" if not name or name in _SOFTWARE else name
