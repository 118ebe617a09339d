"""The warnings of changes that are valid but probably mistaken. The commands and the REST API show the same ones."""

from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from ottla.common.messages import some_of
from ottla.protocol.security.requests import AclEntry

from ..cluster.metadata import Cluster
from ..errors import NotAuthorized, OttlaError
from .group_admin import GroupAdmin, group_if_any
from .group_descriptions import OffsetChange
from .queues import describe_queue
from .security_admin import SecurityAdmin

LIST_QUEUES = "List all queues: ottla queue ls"
MOVED_KEYS = "Keys map to other partitions from now on."


async def of_revoke(admin: SecurityAdmin, user: str, removed: Sequence[AclEntry]) -> list[str]:
    """Warn if the user keeps the removed permissions for other hosts."""
    with suppress(NotAuthorized):
        gone = {replace(entry, host="") for entry in removed}
        if hosts := {entry.host for entry in await admin.list_acls(user) if replace(entry, host="") in gone}:
            return [f"the same entries remain for {some_of(sorted(hosts))}. Revoke each with --host."]
    return []


async def of_reset(admin: GroupAdmin, group: str, plan: Sequence[OffsetChange]) -> list[str]:
    """Warn if a reset of offsets that is not applied yet would create its group."""
    if any(change.before is not None for change in plan) or await group_if_any(admin, group) is not None:
        return []
    return [
        f"there is no group {group}, so this creates it as a consumer group, not as a queue. "
        "To list the groups: ottla group ls"
    ]


async def of_queue_change(admin: GroupAdmin, group: str) -> list[str]:
    """Warn if the group does not exist. That is no failure, since a group can be configured before it has workers."""
    try:
        listed = await admin.list_groups()
    except OttlaError as error:
        return [f"it is unknown whether the group {group} exists: {error}"]
    if not listed.unanswered and all(each.group_id != group for each in listed.groups):
        return [f"found no group {group}. The change applies once it exists. {LIST_QUEUES}"]
    return []


async def of_pause(cluster: Cluster, topic: str, group: str, key: str | None, *, paused: bool) -> list[str]:
    """Warn of a group or a key that may be mistyped. A key can be paused before it has jobs."""
    warnings = await of_queue_change(GroupAdmin(cluster), group)
    if paused and key is not None:
        with suppress(OttlaError):  # the pause needs neither the leaders nor the permission to see keys
            found = await describe_queue(cluster, topic, group, key)
            is_known = found.keys and not any(each.error for each in found.partitions)
            if is_known and not any(each.waiting for each in found.keys):
                warnings.append(
                    f"found no waiting job with the key {key!r}. Keys are compared as bytes, so a key that was "
                    f"sent as JSON, as over HTTP without a type, has quotes. "
                    f"List the keys: ottla queue show {topic} -g {group}"
                )
    return warnings
