"""The sections ``[teams]`` and ``[[acls]]`` of a manifest. Both declare ACL entries."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial

from msgspec.structs import astuple

from ottla.client.administration.acl_texts import check_topics, entries_for, resource_text
from ottla.client.administration.permissions import check_permission
from ottla.client.administration.requests import change
from ottla.client.administration.teams import DERIVED, TEAM
from ottla.client.client import Client
from ottla.client.errors import ConfigError
from ottla.common.command_errors import UsageProblem
from ottla.common.randomness import new_id
from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.security.hosts import host_error
from ottla.protocol.security.requests import (
    CLUSTER,
    AclEntry,
    AclFilter,
    CreateAclsRequest,
    DeleteAclsRequest,
    DeleteAclsResponse,
    Permission,
)

from .document import Table, Tables
from .plan import Plan


def read(root: Table) -> dict[AclEntry, Table]:
    """Return the declared entries, each with its table."""
    grants = [*root.named("teams", _read_team).values(), *root.listed("acls", _read_acl)]
    return {entry: table for table, entries in grants for entry in entries}


def _read_team(table: Table) -> tuple[Table, Iterable[AclEntry]]:
    table.allow_only(["members"])
    if "members" not in table.values:
        raise UsageProblem('a team needs members = ["USER"]')
    return table, [it for who in table.get("members", list[str]) or () for it in _entries(who, TEAM, [table.name])]


def _read_acl(table: Table) -> tuple[Table, Iterable[AclEntry]]:
    table.allow_only(("who", "allow", "deny", "resources", "groups", "host"))
    who, allow, deny, host = (table.get(key, str) for key in ("who", "allow", "deny", "host"))
    if who is None or (allow is None) == (deny is None):
        raise UsageProblem("an ACL needs who, and either allow or deny")
    resources, groups = (table.get(key, list[str]) or [] for key in ("resources", "groups"))
    host = "*" if host is None else host
    return table, _entries(who, allow or deny or "", resources, groups, host, "allow" if allow else "deny")


def _entries(
    who: str,
    what: str,
    resources: list[str],
    groups: Iterable[str] = (),
    host: str = "*",
    permission: Permission = "allow",
) -> tuple[AclEntry, ...]:
    entries = entries_for(who, what, resources, list(groups), host, permission)
    check_topics(entries)
    if reason := "the name is empty" if who in ("User:", "Role:") else host_error(host):
        raise ConfigError(reason)
    return entries


def _who(entry: AclEntry) -> str:
    return entry.principal.removeprefix("User:") if entry.principal.count(":") == 1 else entry.principal


def _is_within(entry: AclEntry, prefixes: tuple[str, ...]) -> bool:
    """An entry belongs to the prefix of its resource. One for the cluster or all names belongs to its principal's."""
    if entry.resource_type not in DERIVED or entry.name == "*":
        return entry.principal.partition(":")[2].startswith(prefixes)
    start = max((each for each in DERIVED[entry.resource_type] if entry.name.startswith(each)), key=len)
    own = tuple(each for each in prefixes if each.startswith(start))  # "connect" must not select other teams' entries
    return entry.name.removeprefix(start).startswith(prefixes) or entry.name.startswith(own)


def _teams(entries: Collection[AclEntry]) -> dict[tuple[str, str], tuple[AclEntry, ...]]:
    """Return the complete grants of teams among the entries, by prefix and member."""
    teams = {}
    for entry in sorted(entries):
        if (entry.resource_type, entry.pattern_type, entry.operation) == ("group", "prefixed", "all"):
            with suppress(ConfigError):
                if all(each in entries for each in _entries(_who(entry), TEAM, [entry.name])):
                    teams[f"{entry.name}*", _who(entry)] = _entries(_who(entry), TEAM, [entry.name])
    return teams


def _text(entry: AclEntry) -> str:
    host = "" if entry.host == "*" else f" from {entry.host}"
    return f"acl {_who(entry)}: {entry.permission} {entry.operation} {resource_text(entry)}{host}"


def _is_declarable(entry: AclEntry) -> bool:
    """Kafka's API accepts entries that `ottla acl grant` cannot express, such as a literal name with a final star."""
    with suppress(ConfigError):
        return entry in _entries(_who(entry), entry.operation, [resource_text(entry)], (), entry.host, entry.permission)
    return False


async def export(client: Client, prefixes: tuple[str, ...], missing: list[str]) -> Tables:
    """Return the tables of teams and of the other entries. Adds to ``missing`` what it cannot export."""
    entries = {each for each in await client.admin.list_acls() if _is_within(each, prefixes)}
    teams, members = _teams(entries), defaultdict(list)
    for prefix, who in teams:
        members[prefix].append(who)
    operations, resources = defaultdict(list), defaultdict(list)
    for entry in sorted(entries.difference(*teams.values())):
        if _is_declarable(entry):
            operations[_who(entry), entry.permission, entry.host, resource_text(entry)].append(entry.operation)
        else:
            missing.append(_text(entry))
    for (who, permission, host, resource), names in operations.items():
        resources[who, permission, host, ",".join(names)].append(resource)
    tables: Tables = [(("teams", prefix), {"members": users}) for prefix, users in members.items()]
    for (who, permission, host, what), some in sorted(resources.items()):
        tables.append(
            (("acls", 0), {"who": who, permission: what, "resources": some, "host": None if host == "*" else host})
        )
    return tables


def _steps(entries: set[AclEntry]) -> list[tuple[str, tuple[AclEntry, ...]]]:
    """Return the entries in atomic steps with their texts. Those that deny come first."""
    teams = _teams(entries)
    steps = [(f"team {prefix}: {who}", grant) for (prefix, who), grant in teams.items()]
    steps += [(_text(each), (each,)) for each in sorted(entries.difference(*teams.values()))]
    return sorted(steps, key=lambda step: step[1][0].permission == "allow")


async def plan(plan: Plan, declared: Mapping[AclEntry, Table]) -> None:
    """Add the changes of ACLs, in an order in which no step allows what both the old and the new entries refuse."""
    cluster, present = plan.client.cluster, set(await plan.client.admin.list_acls())
    of_teams = {each for grant in _teams(present).values() for each in grant}
    added, removed = declared.keys() - present, set()
    for entry in present - declared.keys():
        if _is_within(entry, plan.pruned("teams" if entry in of_teams else "acls")) and _is_declarable(entry):
            removed.add(entry)
    for text, entries in _steps(added):
        create = partial(change, cluster, CreateAclsRequest(entries, new_id(cluster.rng)), ConfigsAltered)
        plan.add(declared[entries[0]], f"+ {text}", create)
    for text, entries in reversed(_steps(removed)):
        request = DeleteAclsRequest(tuple(AclFilter(*astuple(each)) for each in entries), new_id(cluster.rng))
        plan.add(plan.root, f"- {text}", partial(change, cluster, request, DeleteAclsResponse))
    if added or removed:
        await check_permission(cluster, "alter", "cluster", CLUSTER)
