"""Builds the narrowest `ottla acl grant` commands that supply missing permissions, for the hints of errors."""

import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple, cast

from ottla.common.reasons import Reason
from ottla.protocol.security.refusals import resource_text
from ottla.protocol.security.requests import Operation, ResourceType

from ..errors import NotAuthorized

_CONSUME, _PRODUCE = frozenset({"read"}), frozenset({"write", "create"})
"""The operations that the shorthands ``consume`` and ``produce`` of ``ottla acl grant`` allow."""
_INCLUDED = {"describe": {"read", "write", "delete", "alter"}, "describe-configs": {"alter-configs"}}
"""For an operation, the other operations whose permission implies it."""


class Need(NamedTuple):
    """A permission that a command or program needs.

    ``granted_as`` replaces ``name`` in the suggested grant, such as ``sales-*`` for names that differ between runs. An
    ``is_optional`` permission is not required, but is included in the grant that is suggested after a refusal.
    """

    operation: Operation
    resource_type: ResourceType
    name: str
    granted_as: str = ""
    is_optional: bool = False


def to_produce(topic: str) -> list[Need]:
    """Return the permissions that a producer needs. Its first record may create the topic."""
    return [Need("write", "topic", topic), Need("create", "topic", topic, is_optional=True)]


def to_consume(topics: Iterable[str], group: str | None = None) -> list[Need]:
    """Return the permissions that a consumer or a queue's worker needs."""
    return [*(Need("read", "topic", topic) for topic in topics), *([Need("read", "group", group)] if group else [])]


def refused_need(error: NotAuthorized) -> Need:
    """Return the permission that a NotAuthorized error names as missing."""
    resource_type, _, name = error.resource.partition(":")
    return Need(cast(Operation, error.operation), cast(ResourceType, resource_type), name)


def advise_grants[E: BaseException](error: E, needs: Iterable[Need]) -> E:
    """Return the error. If it is a NotAuthorized without a hint, first add the commands that grant ``needs``.

    The hint also grants the permission that was refused. That one alone may not be enough: a node names only the first
    permission that a request lacks, and that is often ``describe``, which never suffices.
    """
    if isinstance(error, NotAuthorized) and error.operation and not error.hint:
        refused = refused_need(error)
        # Whoever may write to any topic gets a producer id.
        error.hint = grants_hint(error, needs if refused.operation == "idempotent-write" else (*needs, refused))
    return error


@contextmanager
def advising_grants(needs: Iterable[Need]) -> Iterator[None]:
    """If the block raises NotAuthorized, add a hint with the commands that grant ``needs``."""
    try:
        yield
    except NotAuthorized as error:
        advise_grants(error, needs)
        raise


def grants_hint(refusal: NotAuthorized, needs: Iterable[Need], purpose: str = "") -> str:
    """Return a hint with the commands that grant ``needs`` to the user whom a node has refused."""
    user = refusal.facts.get("user", "USER")
    if refusal.reason in (Reason.PERMISSION_DENIED, Reason.PERMISSION_ELSEWHERE):
        return f"A super user can list the entries: ottla acl ls --for {shlex.quote(user)}"
    commands = grant_commands(user, needs)
    if len(commands) == 1:
        return f"A super user can allow it: {commands[0]}"
    what = f"all that {purpose} needs" if purpose else "it"
    return "\n  ".join((f"A super user can allow {what}:", *commands))


def grant_commands(who: str, needs: Iterable[Need]) -> list[str]:
    """Return the commands that give a user these permissions."""
    return [shlex.join(("ottla", "acl", "grant", who, *words)) for words in _arguments(needs)]


def _arguments(needs: Iterable[Need]) -> Iterator[list[str]]:
    """Yield the arguments of each ``ottla acl grant``, with the shorthands ``consume`` and ``produce`` if they fit."""
    lacking: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    for need in needs:
        lacking[need.resource_type, need.granted_as or need.name].add(need.operation)
    for operations in lacking.values():
        operations -= {operation for operation, including in _INCLUDED.items() if operations & including}

    def take(resource_type: str, bundle: frozenset[str]) -> list[str]:
        names = [name for (kind, name), wanted in lacking.items() if kind == resource_type and bundle <= wanted]
        for name in names:
            lacking[resource_type, name] -= bundle
        return names

    read, groups, written = take("topic", _CONSUME), take("group", _CONSUME), take("topic", _PRODUCE)
    if read or groups:
        yield ["consume", *map(_topic_word, read), *(word for group in groups for word in ("-g", group))]
    if written:
        yield ["produce", *map(_topic_word, written)]
    rest: defaultdict[str, list[str]] = defaultdict(list)
    for (kind, name), operations in lacking.items():
        if operations:
            rest[",".join(sorted(operations))].append(resource_text(kind, name))
    for text, resources in rest.items():
        yield [text, *resources]


def _topic_word(name: str) -> str:
    """Format a topic as a command argument. ``-x`` becomes ``topic:-x``, so that it is not read as an option."""
    return f"topic:{name}" if name.startswith("-") else name
