"""Keeps a copy of the source cluster's ACLs, quotas, users, tokens and group configs up to date.

The mirror removes and changes only what it has created here, or has found equal to the source. Its stored state lists
these entries before they are created. After a failback, the list includes the entries that the source had copied from
this cluster, so that a user who was removed during the failover does not return. Everything else belongs to this
cluster, and is only reported if it differs.

Once some topics are promoted, the source may lock out the clients that have moved. So from then on, removed users,
changed quotas and revoked permissions are reported but not applied. ACLs of unpromoted topics are still applied.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from ottla.backup.restored_security import reserve_names, shown_acl, user_change
from ottla.backup.restored_settings import configure, send_change
from ottla.client.errors import OttlaError, error_for
from ottla.common.messages import counted, some_of
from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.group_configs import NEWEST_GROUP_CONFIGS
from ottla.protocol.message import pieces
from ottla.protocol.mirror_state import MirrorState, Notice
from ottla.protocol.security import requests
from ottla.protocol.security.requests import AT_ONCE, AclEntry
from ottla.raft.metadata.feature_levels import REVOCATION_LEVEL, level_to_use
from ottla.raft.metadata.image import MetadataImage, Security, User

from .configs import accepted
from .destination import Destination
from .implicit_access import open_by_default, without_permissions
from .kafka_client import NotSupported
from .schemas import CONFLUENT_TOPIC
from .settings import MirrorSettings
from .source import GROUP, ResourceConfigs, SourceCluster
from .stored import OwnedState, Replaced

_PERMISSIONS = {"acls": "Describe", "quotas": "DescribeConfigs", "users": "Describe"}
EXPOSED = "The source checks permissions, but this cluster is open: every client may read the mirrored topics."
EXPOSED_REMEDY = (
    "Secure it: ottla secure, then ottla secure on. If it is meant to be open, run the mirror with --insecure."
)


async def is_exposed(
    settings: MirrorSettings, source: SourceCluster, here: MetadataImage, there: MetadataImage | None
) -> bool:
    """Return whether records that need a login in the source are readable here without one, although nobody wants that.

    ``there`` is None for Kafka, which counts as secured if it has ACLs, or if it does not show them to the mirror.
    """
    if settings.insecure or here.security.is_on:
        return False
    if there is not None:
        return there.security.is_on
    try:
        return bool(await source.acls())
    except OttlaError as error:
        if error.retriable:
            raise
        return "AUTHORIZATION" in error.code


class AccessFollower:
    """Copies ACLs, quotas, users, tokens and group configs from the source. ``notices`` reports what is not copied."""

    def __init__(
        self, settings: MirrorSettings, source: SourceCluster, destination: Destination, stored: OwnedState
    ) -> None:
        self.notices: list[Notice] = []
        self._settings = settings
        self._source = source
        self._client = destination.client
        self._nodes = destination.nodes
        self._new_id = destination.nodes.new_id
        self._stored = stored
        self._found: list[Notice] = []  # in the running round
        self._promoted: set[str] = set()  # those that still exist

    async def inherit(self, earlier: Iterable[MirrorState]) -> None:
        """Take ownership of the ACLs, quotas, users and tokens that the source once copied from this cluster.

        ``earlier`` has the states of the source's mirrors of this cluster, from before a failback.
        """
        for other in earlier:
            added = partial(_with_entries_of, other)
            if added(self._stored.state) != self._stored.state:
                await self._stored.update(added)

    async def follow(self, here: MetadataImage, there: MetadataImage | None, groups: Collection[str]) -> None:
        """Copy the source's ACLs, quotas, users and group configs. After an OttlaError, the caller retries.

        ``here`` is this cluster's metadata, and ``there`` the source's, or None if the source is Kafka.
        """
        self._found, self._promoted = [], {name for name in self._stored.state.promoted if name in here.topics}
        if there is not None and "users" not in self._settings.skip and await self._remove_replaced(here, there):
            _, here = await self._nodes.read_metadata()
        parts: dict[str, Callable[[], Awaitable[None]]] = {
            "acls": lambda: self._follow_acls(here, there),
            "quotas": lambda: self._follow_quotas(here),
            "users": lambda: self._name_users(here.security) if there is None else self._follow_users(here, there),
        }
        for part in (part for part in parts if part not in self._settings.skip):
            try:
                await parts[part]()
            except OttlaError as error:
                if error.retriable or isinstance(error, Replaced):
                    raise
                remedy = (
                    f'Allow {_PERMISSIONS[part]} on the cluster in the source. Or leave them out: skip = ["{part}"]'
                )
                self._found.append(Notice(f"The {part} are not copied: {error}", remedy, blocks=True))
        if await is_exposed(self._settings, self._source, here, there):
            self._found.append(Notice(EXPOSED, EXPOSED_REMEDY, is_error=True))
        await self._follow_group_configs(here, there, groups)
        if there is None:
            await self._name_implicit_permissions(here, groups)
        self.notices = self._found

    async def _name_implicit_permissions(self, here: MetadataImage, groups: Collection[str]) -> None:
        self._found += await open_by_default(self._source)
        if here.security.mode != "open":
            _, here = await self._nodes.read_metadata()  # with the topics and ACLs of this round
            mirrored = {name for name, topic in here.topics.items() if topic.mirror_writer == self._settings.name}
            topics = (mirrored | self._promoted) & self._source.topics.keys() - {CONFLUENT_TOPIC}
            user = "" if self._settings.login is None else self._settings.login.user
            if (cut := self._stored.state.cut) is not None:  # other groups read no mirrored topic
                groups = {*cut.groups, *cut.queues}
            self._found += without_permissions(here.security, user, topics, groups)

    def _name_withheld(self, change: str, names: Iterable[str], command: str) -> None:
        if shown := sorted(names):
            problem = f"The source has {change} {some_of(shown)}. That is not copied after a promotion."
            self._found.append(Notice(problem, f"If it is also meant for the clients here: {command}"))

    # --- ACLs --------------------------------------------------------------------------------------------------------

    async def _follow_acls(self, here: MetadataImage, there: MetadataImage | None) -> None:
        if (theirs := await self._source.acls()) is None:
            return
        present = {AclEntry(*msgspec.structs.astuple(each)) for each in here.security.acls}
        owned = self._stored.state.acls
        if not theirs <= owned:
            await self._stored.update(lambda state: replace(state, acls=state.acls | theirs))
        gone, new = (owned & present) - theirs, theirs - present
        kept = self._withheld(gone, "allow", "removed the ACLs", "ottla acl revoke")
        denials = self._withheld(new, "deny", "added the ACLs", "ottla acl grant --deny")
        wanted, gone, new = (theirs | kept) - denials, gone - kept, new - denials
        if there is not None:
            await reserve_names(self._client, here, there, (each.principal for each in new))
        # In this order, no moment allows more than both the old and the new entries do.
        await self._delete_acls(each for each in gone if each.permission == "allow")
        refused = await self._create_acls(each for each in new if each.permission == "deny")
        refused += await self._create_acls(each for each in new if each.permission == "allow")
        await self._delete_acls(each for each in gone if each.permission == "deny")
        if not owned <= wanted:
            await self._stored.update(lambda state: replace(state, acls=frozenset(wanted)))
        for entry, reason in refused:
            problem = f"The ACL '{shown_acl(entry)}' is not copied: {reason}"
            self._found.append(Notice(problem, "Replace it in the source.", blocks=entry.permission == "deny"))
        if own := sorted(map(shown_acl, present - wanted - gone)):
            problem = f"This cluster has {counted(len(own), 'ACL')} that the source lacks: {some_of(own)}."
            self._found.append(Notice(problem, "They stay. To remove one: ottla acl revoke"))

    def _withheld(self, entries: Iterable[AclEntry], permission: str, change: str, command: str) -> set[AclEntry]:
        """Return the entries whose change could lock out clients of promoted topics, and add a notice for them."""
        found = {each for each in entries if each.permission == permission and self._concerns_moved(each)}
        self._name_withheld(change, map(shown_acl, found), command)
        return found

    def _concerns_moved(self, entry: AclEntry) -> bool:
        """Return whether an ACL may affect clients of promoted topics. Any ACL that is not for topics may."""
        promoted = self._promoted
        if entry.resource_type != "topic" or (entry.name, entry.pattern_type) == ("*", "literal"):
            return bool(promoted)
        if entry.pattern_type == "prefixed":
            return any(name.startswith(entry.name) for name in promoted)
        return entry.name in promoted

    async def _create_acls(self, entries: Iterable[AclEntry], at_once: int = AT_ONCE) -> list[tuple[AclEntry, str]]:
        """Create ACLs, and return those that this cluster refuses, each with the reason."""
        refused = []
        for some in pieces(sorted(entries), at_once):
            try:
                await send_change(self._client, requests.CreateAclsRequest(some, self._new_id()), ConfigsAltered)
            except OttlaError as error:
                if error.code not in ("OTTLA-INVALID-REQUEST", "OTTLA-INVALID-CONFIG"):
                    raise
                refused += [(some[0], str(error))] if len(some) == 1 else await self._create_acls(some, len(some) // 2)
        return refused

    async def _delete_acls(self, entries: Iterable[AclEntry]) -> None:
        for some in pieces(sorted(entries), AT_ONCE):
            filters = tuple(requests.AclFilter(*msgspec.structs.astuple(each)) for each in some)
            await send_change(
                self._client,
                requests.DeleteAclsRequest(filters, self._new_id(), by_mirror=True),
                requests.DeleteAclsResponse,
            )

    # --- quotas ------------------------------------------------------------------------------------------------------

    async def _follow_quotas(self, here: MetadataImage) -> None:
        wanted, owned = await self._source.quotas(), self._stored.state.quotas
        present: Mapping[Any, Mapping[str, float]] = here.quotas
        if not wanted.keys() <= owned:
            await self._stored.update(lambda state: replace(state, quotas=state.quotas.union(wanted)))
        changes = [
            requests.QuotaChange(entity, {name: limits.get(name) for name in (*present.get(entity, ()), *limits)})
            for entity in sorted(owned.union(wanted))
            if (limits := wanted.get(entity, {})) != dict(present.get(entity, {}))
        ]
        if self._promoted:
            self._name_withheld("changed the quotas of", (_shown(each.entity) for each in changes), "ottla quota set")
            return
        for some in pieces(changes, AT_ONCE):
            request = requests.AlterQuotasRequest(some, self._new_id(), by_mirror=True)
            for failure in (await send_change(self._client, request, requests.QuotasAltered)).failed:
                entity = _shown(some[failure.number].entity)
                self._found.append(Notice(f"The quota of {entity} is not copied: {failure.message}."))
        if not owned <= wanted.keys():
            await self._stored.update(lambda state: replace(state, quotas=frozenset(wanted)))

    # --- users -------------------------------------------------------------------------------------------------------

    async def _name_users(self, here: Security) -> None:
        """Report the source Kafka's users that this cluster lacks. They are known from SCRAM credentials and ACLs."""
        names = {
            each.principal.removeprefix("User:") for each in self._stored.state.acls if each.principal[:5] == "User:"
        }
        names |= await self._source.user_names()
        if self._settings.login is not None:
            names.discard(self._settings.login.user)
        if missing := sorted(names - here.users.keys() - {"*", "ANONYMOUS"}):
            problem = f"Kafka does not reveal passwords, so these users are missing here: {', '.join(missing)}."
            self._found.append(Notice(problem, "Add those that log in with a password: ottla user add NAME"))

    async def _remove_replaced(self, here: MetadataImage, there: MetadataImage) -> bool:
        """Remove the mirrored users whose names now belong to others. Returns whether there were any.

        Otherwise the later user would get the permissions that the mirror does not revoke, such as this cluster's own.
        """
        ours, theirs = here.security.users, there.security.users
        replaced = [
            name
            for name in sorted(self._stored.state.users & ours.keys() & theirs.keys())
            if ours[name].user_id != theirs[name].user_id and not _is_same(ours[name], theirs[name])
            if not ours[name].is_super and level_to_use(here) >= REVOCATION_LEVEL
        ]
        for name in replaced:
            await self._remove_user(name)
        return bool(replaced)

    async def _remove_user(self, name: str) -> None:
        await send_change(
            self._client, requests.RemoveUserRequest(name, self._new_id(), by_mirror=True), ConfigsAltered
        )

    async def _follow_users(self, here: MetadataImage, there: MetadataImage) -> None:
        theirs, ours, owned = there.security.users, here.security.users, self._stored.state.users
        wanted = {name for name, user in theirs.items() if name in owned or _is_same(ours.get(name, user), user)}
        if not wanted <= owned:
            await self._stored.update(lambda state: replace(state, users=state.users | wanted))
        changed = _outdated(wanted, here, theirs)
        for some in pieces(changed, AT_ONCE):
            changes = tuple(_replacement(name, theirs[name], ours.get(name)) for name in some)
            request = requests.AlterUsersRequest(changes, self._new_id(), by_mirror=True)
            for failure in (await send_change(self._client, request, requests.UsersAltered)).failed:
                raise error_for(failure.error, failure.message)
        gone = (owned - wanted) & ours.keys()
        kept = gone if self._promoted else set()
        self._name_withheld("removed the users", kept, "ottla user rm NAME")
        for name in sorted(gone - kept):
            await self._remove_user(name)
        if not owned <= wanted | kept:
            await self._stored.update(lambda state: replace(state, users=frozenset(wanted | kept)))
        await self._follow_tokens(here.security, there.security, wanted, kept)
        if own := sorted(ours.keys() - theirs.keys() - gone):
            problem = f"This cluster has users that the source lacks: {some_of(own)}."
            self._found.append(Notice(problem, "They stay, and a failback copies them. To remove one: ottla user rm"))
        if others := sorted(theirs.keys() - wanted):
            problem = f"These users keep the passwords and rights that they have here: {some_of(others)}."
            # The mirror logs in as a super user, and would lock itself out.
            ordinary = [name for name in others if not ours[name].is_super]
            remedy = f"To get {some_of(ordinary)} from the source, remove the user here: ottla user rm NAME"
            self._found.append(Notice(problem, remedy if ordinary else ""))

    async def _follow_tokens(
        self, here: Security, there: Security, users: Collection[str], kept: Collection[str]
    ) -> None:
        """Copy the tokens of ``users``, and delete those removed in the source, unless their user is in ``kept``."""
        now_ms = self._client.cluster.clock.now_ms()
        for digest, token in sorted(there.tokens.items()):
            if token.user in users and token.expires_at_ms > now_ms and digest not in here.tokens:
                added = requests.AddTokenRequest(digest, token.user, token.expires_at_ms, self._new_id())
                await send_change(self._client, added, ConfigsAltered)
        owned = self._stored.state.tokens
        gone = (owned - there.tokens.keys()) & here.tokens.keys()
        for some in pieces(sorted(each for each in gone if here.tokens[each].user not in kept), AT_ONCE):
            await send_change(
                self._client, requests.RemoveTokensRequest(some, self._new_id(), by_mirror=True), ConfigsAltered
            )
        if owned != (copied := frozenset(digest for digest, token in there.tokens.items() if token.user in users)):
            await self._stored.update(lambda state: replace(state, tokens=copied))

    # --- configs of groups -------------------------------------------------------------------------------------------

    async def _follow_group_configs(
        self, here: MetadataImage, there: MetadataImage | None, groups: Collection[str]
    ) -> None:
        if there is None:  # a group without configs there keeps those that were set here
            found, owned = await self._kafka_group_configs(groups), self._stored.state.configured_groups
            wanted = {group: values for group, values in found.items() if values or group in owned}
            if not wanted.keys() <= owned:
                await self._stored.update(
                    lambda state: replace(state, configured_groups=state.configured_groups.union(wanted))
                )
        else:
            wanted = {group: dict(there.group_configs.get(group, {})) for group in groups}
        for group, values in sorted(wanted.items()):
            followed = accepted(values, NEWEST_GROUP_CONFIGS)
            try:
                if followed.configs != dict(here.group_configs.get(group, {})):
                    await configure(self._client, followed.configs, group=group)
            except OttlaError as error:
                if error.retriable:
                    raise
                followed.refused.append(f"its configs ({str(error).rstrip('.')})")
            if followed.refused:
                self._found.append(Notice(f"The group {group} is copied without {', '.join(followed.refused)}."))

    async def _kafka_group_configs(self, groups: Collection[str]) -> dict[str, dict[str, str]]:
        try:
            found = await self._source.configs(GROUP, sorted(groups))
        except NotSupported:
            return {}
        denied = [g for g, each in found.items() if isinstance(each, OttlaError) and "AUTHORIZATION" in each.code]
        if denied:  # other errors come from releases in which groups have no configs
            problem = f"The source does not show the configs of the groups {some_of(sorted(denied))}."
            self._found.append(Notice(problem, "If they have any, allow DescribeConfigs on them in the source."))
        return {
            group: {name: each.values[name] for name in each.own}
            for group, each in found.items()
            if isinstance(each, ResourceConfigs)
        }


def _with_entries_of(other: MirrorState, state: MirrorState) -> MirrorState:
    kinds = "acls", "quotas", "users", "tokens"
    return replace(state, **{kind: getattr(state, kind) | getattr(other, kind) for kind in kinds})


def _shown(entity: Iterable[tuple[str, str | None]]) -> str:
    return " with ".join(f"{kind} {name or '*'}" for kind, name in entity)


def _is_same(one: User, other: User) -> bool:
    return (one.is_super, one.credentials) == (other.is_super, other.credentials)


def _outdated(names: Iterable[str], here: MetadataImage, theirs: Mapping[str, User]) -> list[str]:
    """Return the users that must be copied. Super users come first, because one of them must always stay."""
    ours, has_ids = here.security.users, level_to_use(here) >= REVOCATION_LEVEL
    return [
        name
        for name in sorted(names, key=lambda name: (not theirs[name].is_super, name))
        if name not in ours
        or not _is_same(ours[name], theirs[name])
        or (has_ids and ours[name].user_id != theirs[name].user_id)
    ]


def _replacement(name: str, user: User, present: User | None) -> requests.UserChange:
    kept = {each.mechanism for each in user.credentials}
    without = tuple(each.mechanism for each in (present.credentials if present else ()) if each.mechanism not in kept)
    return replace(user_change(name, user), without=without)
