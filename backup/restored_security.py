"""Restores users, ACLs, tokens and quotas, without changing what the cluster's existing users may do."""

from collections.abc import Collection, Iterable, Mapping

import msgspec
from msgspec.structs import replace

from ottla.broker.security.authorizer import ANY, EVERYBODY, ROLE
from ottla.client.administration.security_admin import has_other_logins, without_user
from ottla.client.client import Client
from ottla.client.errors import error_for
from ottla.common.messages import counted, eprint, some_of
from ottla.common.randomness import new_id
from ottla.protocol.admin import AlterConfigsRequest, ConfigOp, ConfigsAltered
from ottla.protocol.config_tables import RESERVED_USERS
from ottla.protocol.message import INTERNAL_TOPICS, pieces
from ottla.protocol.security import requests
from ottla.protocol.security.hosts import host_error, overlap
from ottla.protocol.security.requests import (
    AT_ONCE,
    AddTokenRequest,
    AlterQuotasRequest,
    AlterUsersRequest,
    QuotaChange,
    QuotasAltered,
    ScramCredential,
    UserChange,
    UsersAltered,
)
from ottla.raft.metadata.feature_levels import REVOCATION_LEVEL, level_to_use
from ottla.raft.metadata.image import (
    ANY as DEFAULT,
    AclEntry,
    MetadataImage,
    QuotaEntity,
    Quotas,
    Security,
    User,
    applies_to,
)
from ottla.raft.metadata.security.commands import ADMIN
from ottla.raft.metadata.security.decisions import names_with_old_permissions, reserved_list

from .nodes import Nodes
from .restored_settings import send_change


async def restore_security(client: Client, nodes: Nodes, image: MetadataImage, restored: Collection[str]) -> None:
    """Add users, ACLs, tokens and quotas. ``restored`` has the names of the restored topics. Raises OttlaError.

    Existing users get no ACLs, tokens or quotas, since these may have been revoked. So that an interrupted restore can
    be resumed, a new user gets its password last. A token needs its user, who has a locked password until then.
    """
    _, present = await nodes.read_metadata()
    if present.cluster_id == image.cluster_id:  # what it lacks was removed after the backup
        _name_removed(image, present)
        return
    finished = {name: user for name, user in present.security.users.items() if user != _locked(user)}
    present = replace(present, security=replace(present.security, users=finished))
    security, rng, now_ms = image.security, client.cluster.rng, client.cluster.clock.now_ms()
    _name_existing_users(image, present, now_ms)
    if level_to_use(image) < REVOCATION_LEVEL and not has_other_logins(await client.admin.broker_config(nodes.all[0])):
        security = _without_left_permissions(security)
    others = [name for name in present.topics if name not in restored and name not in INTERNAL_TOPICS]
    added = _acls_to_add(security, present.security, others)
    await reserve_names(client, present, image, (entry.principal for entry in added))
    for entries in pieces(added, AT_ONCE):
        created = tuple(requests.AclEntry(*msgspec.structs.astuple(entry)) for entry in entries)
        await send_change(client, requests.CreateAclsRequest(created, new_id(rng)), ConfigsAltered)
    for entities in pieces(_quotas_to_add(image.quotas, present.quotas, present.security.users), AT_ONCE):
        changes = tuple(QuotaChange(entity, dict(image.quotas[entity])) for entity in entities)
        for problem in (await send_change(client, AlterQuotasRequest(changes), QuotasAltered)).failed:
            raise error_for(problem.error, problem.message)
    new = security.users.keys() - present.security.users.keys()
    await _add_users(client, security, new)
    if new:
        eprint(f"Restored these users, with the passwords and tokens of the backup: {some_of(sorted(new))}.")
    principals = {entry.principal for entry in present.security.acls - security.acls}
    if named_in_acls := sorted(name for name in new if f"User:{name}" in principals):
        eprint(f"Warning: this cluster has ACLs of its own for these restored users: {some_of(named_in_acls)}.")


async def reserve_names(client: Client, here: MetadataImage, source: MetadataImage, principals: Iterable[str]) -> None:
    """Keep new users from permissions that may be those of a removed user of ``source``. Raises OttlaError.

    Call this before the ACLs of ``principals`` are copied. A cluster at an earlier level does it when it is upgraded.
    """
    names = {each.removeprefix("User:") for each in principals}
    if names and level_to_use(here) >= REVOCATION_LEVEL and (names := names & names_with_old_permissions(source)):
        change = ConfigOp(RESERVED_USERS, "append", reserved_list(names))
        request = AlterConfigsRequest(None, "", (change,), change_id=new_id(client.cluster.rng))
        await send_change(client, request, ConfigsAltered)


def _without_left_permissions(stored: Security) -> Security:
    """Leave out, and print, the permissions of names without a user. Earlier releases kept those of removed users."""
    principals = {f"User:{name}" for name in without_user(stored.acls, stored.users)}
    if left := {each for each in stored.acls if each.principal in principals and each.permission == "allow"}:
        reason = "These ACLs are not restored, because their users may have been removed before the backup:"
        eprint("\n  ".join((reason, *map(shown_acl, sorted(left)))))
    return replace(stored, acls=stored.acls - left)


async def _add_users(client: Client, stored: Security, names: Collection[str]) -> None:
    rng, now_ms = client.cluster.rng, client.cluster.clock.now_ms()
    tokens = {digest: it for digest, it in stored.tokens.items() if it.user in names and it.expires_at_ms > now_ms}
    await _set_users(client, {token.user: _locked(stored.users[token.user]) for token in tokens.values()})
    for digest, token in sorted(tokens.items()):
        await send_change(client, AddTokenRequest(digest, token.user, token.expires_at_ms, new_id(rng)), ConfigsAltered)
    await _set_users(client, {name: stored.users[name] for name in names})


def _locked(user: User) -> User:
    """Return the user with credentials that no password matches: their stored keys are hashes, and all zero."""
    return replace(
        user, credentials=tuple(replace(it, stored_key=bytes(len(it.stored_key))) for it in user.credentials)
    )


async def _set_users(client: Client, users: Mapping[str, User]) -> None:
    for names in pieces(sorted(users), AT_ONCE):
        changes = tuple(user_change(name, users[name]) for name in names)
        request = AlterUsersRequest(changes, new_id(client.cluster.rng))
        for failure in (await send_change(client, request, UsersAltered)).failed:
            raise error_for(failure.error, failure.message)


def _name_removed(image: MetadataImage, present: MetadataImage) -> None:
    """Print the users and ACLs that the backup's own cluster no longer has."""
    if (image.security, image.quotas) != (present.security, present.quotas):
        eprint("The backup is of this cluster, so its users, tokens, ACLs and quotas stay as they are.")
    if users := sorted(image.security.users.keys() - present.security.users.keys()):
        eprint(f"Users that were removed since: {some_of(users)}. To add one again: ottla user add NAME")
    if entries := sorted(image.security.acls - present.security.acls):
        eprint("\n  ".join(("ACLs that were removed since:", *map(shown_acl, entries))))


def _name_existing_users(image: MetadataImage, present: MetadataImage, now_ms: int) -> None:
    """Print each existing user that differs from the backup, with the numbers of skipped tokens, ACLs and quotas."""
    security = image.security
    tokens = [token for digest, token in security.tokens.items() if digest not in present.security.tokens]
    entries = security.acls - present.security.acls
    quotas = [entity for entity, limits in image.quotas.items() if present.quotas.get(entity) != limits]
    for name, user in sorted(present.security.users.items()):
        counts = {
            "token": sum(token.user == name and token.expires_at_ms > now_ms for token in tokens),
            "ACL": sum(entry.principal == f"User:{name}" for entry in entries),
            "quota": sum(("user", name) in entity for entity in quotas),
        }
        skipped = ", ".join(counted(count, noun) for noun, count in counts.items() if count)
        stored = security.users.get(name, user)
        if skipped or (user.is_super, user.credentials) != (stored.is_super, stored.credentials):
            more = f" Skipped for this name: {skipped}." if skipped else ""
            eprint(f"Not restored, and left as it is: there already is a user {name}.{more}")


def _acls_to_add(stored: Security, present: Security, topics: Collection[str]) -> list[AclEntry]:
    """Return the backup's ACL entries to restore, and print those left out. ``topics`` existed before the restore.

    Denials come first, so that an interrupted restore allows no more than a complete one.
    """
    invalid = {entry for entry in stored.acls - present.acls if host_error(entry.host)}
    missing = stored.acls - present.acls - invalid
    principals = {f"User:{name}" for name in present.users}
    skipped = {entry for entry in missing if entry.principal in principals}
    shared = {
        entry
        for entry in missing
        if _is_shared(entry)
        if _is_in_use(present.users)
        or (entry.resource_type == "topic" and any(applies_to(entry, name) for name in topics))
    }
    wanted = missing - skipped - shared
    denials = [entry for entry in shared if entry.permission == "deny"]  # those in `skipped` limit no entry in `wanted`
    limited = {entry for entry in wanted if any(_limits(denial, entry) for denial in denials)}
    for entries, reason in (
        (invalid, "their host is no IP address or network, so they never matched a client"),
        (shared, "they would apply to existing users or topics"),
        (limited, "a denial that limits them is not restored"),
    ):
        if entries:
            eprint("\n  ".join((f"These ACLs are not restored, because {reason}:", *map(shown_acl, sorted(entries)))))
    return sorted(wanted - limited, key=lambda entry: (entry.permission != "deny", entry))


def _is_in_use(users: Mapping[str, User]) -> bool:
    """Return whether a cluster has any user besides the initial super user."""
    return any(name != ADMIN or not user.is_super for name, user in users.items())


def _is_shared(entry: AclEntry) -> bool:
    return entry.principal == EVERYBODY or entry.principal.startswith(ROLE)


def _limits(denial: AclEntry, entry: AclEntry) -> bool:
    """Return whether the deny ACL ``denial`` may refuse a request that ``entry`` allows, ignoring their principals."""
    implied = {"describe": ("read", "write", "delete", "alter"), "describe-configs": ("alter-configs",)}
    operations = ("all", denial.operation, *implied.get(denial.operation, ()))
    return (
        entry.permission == "allow"
        and entry.resource_type == denial.resource_type
        and (denial.operation == "all" or entry.operation in operations)
        and overlap(denial.host, entry.host)
        and (applies_to(denial, entry.name) or applies_to(entry, denial.name))
    )


def shown_acl(entry: AclEntry | requests.AclEntry) -> str:
    """Format an ACL entry for a message, with the terms that `ottla acl grant` uses."""
    resource = f"{entry.resource_type}:{entry.name}{'*' if entry.pattern_type == 'prefixed' else ''}"
    host = "" if entry.host == ANY else f" from {entry.host}"
    return f"{entry.permission} {entry.principal} {entry.operation} {resource}{host}"


def _quotas_to_add(stored: Quotas, present: Quotas, users: Mapping[str, User]) -> list[QuotaEntity]:
    """Return the entities whose quotas can be restored without affecting existing ``users``, and report conflicts."""
    added, kept = [], []
    for entity, limits in sorted(stored.items()):
        user = dict(entity).get("user")
        if user in users or present.get(entity) == limits:
            continue
        if entity in present or (user == DEFAULT and _is_in_use(users)):
            kept.append(" with ".join(f"{kind} {name or '*'}" for kind, name in entity))
        else:
            added.append(entity)
    if kept:
        eprint(f"These quotas are not restored, because they exist or would apply to existing users: {some_of(kept)}.")
    return added


def user_change(name: str, user: User) -> UserChange:
    """Return the change that creates this user, or replaces its SCRAM credentials. Tokens are copied separately."""
    credentials = tuple(ScramCredential(**msgspec.structs.asdict(each)) for each in user.credentials)
    return UserChange(name, None, user.is_super, credentials, keeps_tokens=True, user_id=user.user_id)
