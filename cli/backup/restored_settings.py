"""Restores the settings of the cluster and of groups, users, permissions, tokens and quotas."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import TypeVar

import msgspec

from ottla.broker.api.queues.new_queues import TOPIC_NAME_MAX
from ottla.broker.replication.log_configs import topic_settings
from ottla.client.administration.configs import CHANGE_TIMEOUT_S, refusal
from ottla.client.administration.queues import PAUSED
from ottla.client.client import Client
from ottla.client.errors import error_for
from ottla.log.environment.chance import new_id
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import INTERNAL_TOPICS
from ottla.protocol.records import AlterConfigsRequest, ConfigOp, ConfigsAltered, Request, Response
from ottla.protocol.security.acls import AclEntry, CreateAclsRequest
from ottla.protocol.security.logins import AddTokenRequest
from ottla.protocol.security.quotas import AlterQuotasRequest, QuotaChange, QuotasAltered
from ottla.protocol.security.users import AT_ONCE, AlterUsersRequest, ScramCredential, UserChange, UsersAltered
from ottla.raft.metadata.config_tables import NEWEST_TABLES
from ottla.raft.metadata.config_values import canonical
from ottla.raft.metadata.group_configs import DEAD_LETTERS_PREFIX
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage, Topic
from ottla.raft.metadata.security.quotas import stored_quotas
from ottla.raft.metadata.security.state import User

from ..incomplete import check_complete, some_of
from ..output import counted, talk
from .inherited_settings import BY_AGE, BY_SIZE, POLICY
from .nodes import Nodes

DEAD_LETTERS = "errors.deadletterqueue.topic.name"

T = TypeVar("T")
ResponseT = TypeVar("ResponseT", bound=Response)


async def groups_without_progress(
    client: Client, nodes: Nodes, image: MetadataImage, groups: Collection[str], prefix: str
) -> set[str]:
    """Return those of these groups that get their settings, and name the others: they exist in this cluster."""
    if not groups:
        return set()
    _, present = await nodes.read_metadata()
    listed = await client.admin.list_groups()
    check_complete(listed.unanswered, "groups")
    existing = present.group_configs.keys() | {group.group_id for group in listed.groups}
    differing = (group for group in groups if present.group_configs.get(prefix + group) != image.group_configs[group])
    if kept := sorted(prefix + group for group in differing if prefix + group in existing):
        talk(f"These groups exist already, and keep their settings: {some_of(kept)}.")
    return {group for group in groups if prefix + group not in existing}


async def restore_group_settings(
    client: Client, image: MetadataImage, groups: Collection[str], prefix: str, topics: Collection[str]
) -> None:
    """Give these groups the settings that they had, and no others. ``topics`` were restored. Raises OttlaError."""
    for group in sorted(groups):
        configs = dict(image.group_configs.get(group, {}))
        if prefix and configs.get(PAUSED):
            names = (prefix + name for name in configs[PAUSED].split(","))
            configs[PAUSED] = ",".join(name for name in names if len(name) <= TOPIC_NAME_MAX)
        if prefix and configs.get(DEAD_LETTERS):  # its name must keep its beginning
            old = configs[DEAD_LETTERS]
            name = old.removeprefix(DEAD_LETTERS_PREFIX)
            configs[DEAD_LETTERS] = (DEAD_LETTERS_PREFIX + prefix + name)[:TOPIC_NAME_MAX]
            where = f"are in {prefix + old}" if prefix + old in topics else f"were in {old}, which was not restored"
            talk(f"New dead letters of {prefix + group} go to {configs[DEAD_LETTERS]}. The old ones {where}.")
        await _configure(client, configs, group=prefix + group)


async def restore_cluster_settings(
    client: Client, nodes: Nodes, image: MetadataImage, restored: Collection[str]
) -> dict[str, str]:
    """Set what was set for all nodes, unless it would change a topic that is not ``restored``.

    Returns the settings that were applied. Raises OttlaError.
    """
    configs = image.broker_configs.get(ALL_BROKERS)
    if not configs:
        return {}
    _, present = await nodes.read_metadata()
    inherited = {
        name: _inherited_values(present, topic)
        for name, topic in sorted(present.topics.items())
        if name not in restored
    }
    applied = {}
    for name, value in sorted(configs.items()):
        affected = []
        if (config := NEWEST_TABLES.defaults.get(name)) is not None:
            new = {canonical(NEWEST_TABLES.topic[config], value)}
            affected = [topic for topic, values in inherited.items() if values.get(config, new) != new]
        if affected:
            talk(
                f"The cluster setting {name}={value} is not restored, because it would change {some_of(affected)}. "
                "Restored topics that inherited it get it as their own setting."
            )
        else:
            applied[name] = value
    before = present.broker_configs.get(ALL_BROKERS, {})
    if changed := {name: value for name, value in applied.items() if before.get(name) != value}:
        await _configure(client, changed)
        talk(f"Changed cluster settings: {', '.join(f'{name}={value}' for name, value in changed.items())}.")
    return applied


def _inherited_values(image: MetadataImage, topic: Topic) -> dict[str, set[str]]:
    """Return the values that a topic inherits on the nodes of its replicas, by config.

    Internal topics appear in a new cluster, too. For them, only the configs that would delete records count.
    """
    deleting = () if topic.configs.get(POLICY) == "compact" else (POLICY, BY_AGE, BY_SIZE)
    values: dict[str, set[str]] = {}
    for node in {node for partition in topic.partitions for node in partition.replicas}:
        for name, setting in topic_settings(image, topic, node).items():
            if setting.source != "topic" and (topic.name not in INTERNAL_TOPICS or name in deleting):
                values.setdefault(name, set()).add(setting.value)
    return values


async def restore_security(client: Client, nodes: Nodes, image: MetadataImage) -> None:
    """Add users, permissions, tokens and quotas. The cluster's own users get none of them. Raises OttlaError."""
    security = image.security
    for users in _pieces(sorted(security.users.items())):
        request = AlterUsersRequest(tuple(_user(*each) for each in users), new_id(client.cluster.chance))
        for failure in (await _change(client, request, UsersAltered)).failed:
            if failure.error is not ErrorCode.DUPLICATE_RESOURCE:
                raise error_for(failure.error, failure.message)
    _, present = await nodes.read_metadata()
    own = {name for name, user in present.security.users.items() if not _is_same(user, security.users.get(name))}
    now_ms = client.cluster.clock.now_ms()
    tokens = {digest: token for digest, token in security.tokens.items() if token.expires_at_ms > now_ms}
    for name in sorted(own):
        counts = {
            "token": sum(token.user == name for token in tokens.values()),
            "ACL": sum(entry.principal == f"User:{name}" for entry in security.acls),
            "quota": sum(("user", name) in entity for entity in image.quotas),
        }
        skipped = ", ".join(counted(count, noun) for noun, count in counts.items() if count)
        if skipped or name in security.users:
            more = f" Skipped for this name: {skipped}." if skipped else ""
            talk(f"Not restored, and left as it is: there already is a user {name}.{more}")
    principals = {f"User:{name}" for name in own}
    for entries in _pieces(sorted(entry for entry in security.acls if entry.principal not in principals)):
        acls = tuple(AclEntry(*msgspec.structs.astuple(entry)) for entry in entries)
        await _change(client, CreateAclsRequest(acls, new_id(client.cluster.chance)), ConfigsAltered)
    for digest, token in sorted(tokens.items()):
        if token.user in security.users and token.user not in own and digest not in present.security.tokens:
            added = AddTokenRequest(digest, token.user, token.expires_at_ms, new_id(client.cluster.chance))
            await _change(client, added, ConfigsAltered)
    wanted = [each for each in stored_quotas(image.quotas) if dict(each[0]).get("user") not in own]
    for quotas in _pieces(wanted):
        changes = tuple(QuotaChange(entity, dict(limits)) for entity, limits in quotas)
        for problem in (await _change(client, AlterQuotasRequest(changes), QuotasAltered)).failed:
            raise error_for(problem.error, problem.message)


def _is_same(user: User, stored: User | None) -> bool:
    """Return whether a user is that of the backup, as after an earlier attempt. Credentials have a random salt."""
    return stored is not None and (user.is_super, user.credentials) == (stored.is_super, stored.credentials)


def _user(name: str, user: User) -> UserChange:
    credentials = tuple(ScramCredential(**msgspec.structs.asdict(each)) for each in user.credentials)
    return UserChange(name, False, user.is_super, credentials)


async def _configure(client: Client, configs: Mapping[str, str], *, group: str | None = None) -> None:
    """Set configs of the cluster, or all configs of a group."""
    changes = tuple(ConfigOp(key, "set", value) for key, value in sorted(configs.items()))
    change_id = new_id(client.cluster.chance)
    request = AlterConfigsRequest(None, "", changes, replace=group is not None, change_id=change_id, group=group)
    await _change(client, request, ConfigsAltered)


async def _change(client: Client, request: Request, answer: type[ResponseT]) -> ResponseT:
    response, _ = await client.cluster.ask_any(request, attempt_s=CHANGE_TIMEOUT_S)
    if not isinstance(response, answer):
        raise refusal(response)
    return response


def _pieces(whole: Sequence[T]) -> Iterator[Sequence[T]]:
    for first in range(0, len(whole), AT_ONCE):
        yield whole[first : first + AT_ONCE]
