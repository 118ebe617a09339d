"""Restores the settings of the cluster and of groups, users, permissions, tokens and quotas."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import TypeVar

import msgspec

from ottla.broker.api.queues.new_queues import TOPIC_NAME_MAX
from ottla.client.administration.configs import CHANGE_TIMEOUT_S, refusal
from ottla.client.administration.queues import PAUSED
from ottla.client.client import Client
from ottla.client.errors import error_for
from ottla.log.environment.chance import new_id
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.records import AlterConfigsRequest, ConfigOp, ConfigsAltered, Request, Response
from ottla.protocol.security.acls import AclEntry, CreateAclsRequest
from ottla.protocol.security.logins import AddTokenRequest
from ottla.protocol.security.quotas import AlterQuotasRequest, QuotaChange, QuotasAltered
from ottla.protocol.security.users import AT_ONCE, AlterUsersRequest, ScramCredential, UserChange, UsersAltered
from ottla.raft.metadata.group_configs import DEAD_LETTERS_PREFIX
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage
from ottla.raft.metadata.security.quotas import stored_quotas
from ottla.raft.metadata.security.state import User

from ..output import talk

DEAD_LETTERS = "errors.deadletterqueue.topic.name"

T = TypeVar("T")
ResponseT = TypeVar("ResponseT", bound=Response)


async def restore_group_settings(client: Client, image: MetadataImage, groups: Collection[str], prefix: str) -> None:
    """Give these groups the settings that they had, and no others. Raises OttlaError."""
    for group in sorted(groups):
        configs = dict(image.group_configs.get(group, {}))
        if prefix and configs.get(PAUSED):
            names = (prefix + name for name in configs[PAUSED].split(","))
            configs[PAUSED] = ",".join(name for name in names if len(name) <= TOPIC_NAME_MAX)
        if prefix and configs.get(DEAD_LETTERS):  # its name must keep its beginning
            name = configs[DEAD_LETTERS].removeprefix(DEAD_LETTERS_PREFIX)
            configs[DEAD_LETTERS] = (DEAD_LETTERS_PREFIX + prefix + name)[:TOPIC_NAME_MAX]
            talk(f"New dead letters of {prefix + group} go to {configs[DEAD_LETTERS]}.")
        await _configure(client, configs, group=prefix + group)


async def restore_cluster_settings(client: Client, image: MetadataImage) -> None:
    """Set what was set for all nodes. Raises OttlaError."""
    if configs := image.broker_configs.get(ALL_BROKERS):
        await _configure(client, configs)


async def restore_security(client: Client, image: MetadataImage) -> None:
    """Add users, permissions, tokens and quotas. Users that exist stay as they are. Raises OttlaError."""
    security = image.security
    for users in _pieces(sorted(security.users.items())):
        request = AlterUsersRequest(tuple(_user(*each) for each in users), new_id(client.cluster.chance))
        for failure in (await _change(client, request, UsersAltered)).failed:
            if failure.error is not ErrorCode.DUPLICATE_RESOURCE:
                raise error_for(failure.error, failure.message)
            talk(f"Not restored, and left as it is: {failure.message}")
    for entries in _pieces(sorted(security.acls)):
        acls = tuple(AclEntry(*msgspec.structs.astuple(entry)) for entry in entries)
        await _change(client, CreateAclsRequest(acls, new_id(client.cluster.chance)), ConfigsAltered)
    for digest, token in sorted(security.tokens.items()):
        if token.expires_at_ms > client.cluster.clock.now_ms() and token.user in security.users:
            added = AddTokenRequest(digest, token.user, token.expires_at_ms, new_id(client.cluster.chance))
            await _change(client, added, ConfigsAltered)
    for quotas in _pieces(stored_quotas(image.quotas)):
        changes = tuple(QuotaChange(entity, dict(limits)) for entity, limits in quotas)
        for problem in (await _change(client, AlterQuotasRequest(changes), QuotasAltered)).failed:
            raise error_for(problem.error, problem.message)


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
