"""`ottla mirror drill`: a forced promotion that is undone afterwards. Neither part needs the source or the process.

The beginning stores what the standby has (``Drill``). Meanwhile, nodes neither delete nor compact away a copied record.
The end removes everything else, and gives the mirror its last cut back, so a real failover can follow at once.

Each step of the end can be repeated. It lists what to remove before it checks that the drill still runs, so a command
that was paused removes nothing that the mirror has copied since.
"""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.backup.restored_settings import configure, send_change
from ottla.client.errors import OttlaError, TopicNotFound
from ottla.protocol.admin import ConfigsAltered
from ottla.protocol.ancestry import Descent
from ottla.protocol.message import INTERNAL_TOPICS, SHARE, pieces
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.mirror_state import Cut, Drill, GroupPosition, MirrorState
from ottla.protocol.mirrors import MIRROR_WRITER, OriginChange, TopicOrigin, Truncation
from ottla.protocol.security import requests
from ottla.protocol.security.requests import AT_ONCE, AclEntry
from ottla.raft.metadata.image import MetadataImage

from . import promotion, registries
from .configs import changes
from .destination import Destination, StateStore, ancestors_of, id_of, partitions_of, writer_of
from .groups import GroupWriter, local_progress
from .removal import Removal, is_saved, stamp_of
from .roles import read_site, store_site
from .transactions import abort_transactions


class Ended(NamedTuple):
    """The result of a drill's end. ``lacking`` has the copied topics that the drill has deleted or grown."""

    removed: list[str]
    left: list[str]  # what could not be removed, each with the reason
    lacking: list[str]
    saved: list[str]


def _acls(image: MetadataImage) -> frozenset[AclEntry]:
    return frozenset(AclEntry(*msgspec.structs.astuple(each)) for each in image.security.acls)


async def begin(destination: Destination, store: StateStore, topics: tuple[str, ...]) -> None:
    """Record a drill and its promotion, which ``promotion.finish`` then carries out. Raises OttlaError."""
    _, image = await destination.nodes.read_metadata()
    drill = Drill(
        destination.client.cluster.time.now_ms(),
        {name: (each.topic_id, len(each.partitions), each.configs) for name, each in image.topics.items()},
        {group.group_id: progress for group, progress in await local_progress(destination)},
        dict(image.group_configs),
        frozenset(await registries.own_versions(destination.client.cluster)),
        frozenset(image.security.users),
        frozenset(image.security.tokens),
        _acls(image),
        frozenset(image.quotas),
    )
    await promotion.begin(destination, store, topics, None, is_forced=True, drill=drill)


def created_topics(destination: Destination, state: MirrorState) -> list[str]:
    """Return the topics that the end of the drill deletes. A grown copy is among them, since it cannot shrink."""
    assert state.drill is not None
    found = []
    for name, topic in destination.topics.items():
        topic_id, count, _ = state.drill.topics.get(name, ("", 0, {}))
        is_new = topic.topic_id != topic_id or (name in state.promoted and len(topic.partitions) != count)
        if is_new and name not in INTERNAL_TOPICS and not writer_of(topic):
            found.append(name)
    return sorted(found)


class DrillEnd:
    """Ends a drill. With ``saves``, as before a failover, its records go to ``removed.*`` topics."""

    def __init__(self, destination: Destination, store: StateStore, *, saves: bool) -> None:
        assert store.state.drill is not None
        self._drill = store.state.drill
        self._destination = destination
        self._client = destination.client
        self._store = store
        self._saves = saves
        self._writer = f"{store.state.name}/{destination.nodes.new_id()}"
        self._result = Ended([], [], [], [])

    async def run(self) -> Ended:
        """Raises OttlaError."""
        destination = self._destination
        await destination.refresh()
        state = await self._running()
        created = [name for name in created_topics(destination, state) if not (self._saves and is_saved(name))]
        kept = sorted((state.promoted & destination.topics.keys()) - {*created})
        self._result.lacking.extend(sorted(state.promoted - {*kept}))
        names = [name for name in kept if writer_of(destination.topics[name]) != state.name]
        await abort_transactions(self._client, {*names, *created})
        await destination.fence(names, self._writer)
        topics = [destination.topics[name] for name in names]
        ends = await self._truncate(topics)
        for name in created:
            await self._remove(f"topic {name}", partial(self._delete_topic, name))
        await destination.retrying(partial(self._restore_groups, ends))
        await self._remove_schemas()
        await self._restore_settings(topics)
        await self._resume(topics)
        return self._result

    async def _running(self) -> MirrorState:
        state = await self._store.refresh()
        if state.drill is None or state.drill.began_ms != self._drill.began_ms:
            raise promotion.NotReady("another command has ended the drill.", hint="See: ottla mirror show")
        return state

    async def _remove(self, what: str, remove: Callable[[], Awaitable[object]]) -> None:
        await self._running()
        try:
            await remove()
            self._result.removed.append(what)
        except OttlaError as error:
            if error.retriable:
                raise
            self._result.left.append(f"{what} ({str(error).rstrip('.')})")

    async def _delete_topic(self, name: str) -> None:
        with suppress(TopicNotFound):
            await self._destination.delete_topic(name)

    async def _truncate(self, topics: list[TopicMetadata]) -> dict[tuple[str, int], int]:
        destination, ends, truncations = self._destination, {}, []
        origins = await ancestors_of(self._client, map(id_of, topics))
        logs = await destination.logs(self._writer, (each for topic in topics for each in partitions_of(topic)))
        removal = Removal(destination, self._writer, stamp_of(self._drill.began_ms - 1))  # not the promotion's
        for topic in topics:
            origin, own = origins[id_of(topic)], []
            for target in partitions_of(topic):
                end = ends[topic.name, target.partition] = origin.end(target.partition) if origin else 0
                if logs[target].end > end:
                    own.append(Truncation(*target, end, is_reset=end < logs[target].start))
            if self._saves:
                await removal.save_tails(topic, own)
            truncations += own
        await destination.truncate(self._writer, truncations)
        self._result.saved.extend(removal.saved_topics(each.name for each in topics))
        return ends

    async def _restore_groups(self, ends: dict[tuple[str, int], int]) -> None:
        admin, cut = self._client.admin, self._drill.cut
        assert cut is not None
        wanted = Cut(0, is_exact=True, topics={}, groups=dict(cut.groups), queues=dict(cut.queues))
        for group, progress in await local_progress(self._destination):
            name, known = group.group_id, wanted.queues if group.group_type == SHARE else wanted.groups
            if name not in known and name not in self._drill.groups:
                await self._remove(f"group {name}", partial(admin.delete_group, name))
                continue
            before = _by_partition([*self._drill.groups.get(name, ()), *known.get(name, ())])
            known[name] = list(before.values())
            if new := [each.key for each in progress if each.key in ends and each.key not in before]:
                await self._remove(f"new offsets of the group {name}", partial(admin.delete_offsets, name, new))
        writer = GroupWriter(self._destination, self._writer)
        unwritten = await writer.follow(wanted, ends, rewound={*wanted.groups, *wanted.queues})
        promotion.refuse_readers(unwritten.with_members, "the drill has not ended")
        self._result.left.extend(f"the offsets of {name} ({why})" for name, why in unwritten.refused.items())

    async def _remove_schemas(self) -> None:
        cluster = self._client.cluster
        versions = await registries.own_versions(cluster)
        # The highest id first, since a schema references only older ones.
        for key in sorted(versions.keys() - self._drill.schemas, key=lambda key: (-versions[key]["id"], key)):
            await self._remove(
                f"schema {key[0]} version {key[1]}", partial(registries.purge_version, cluster, versions[key])
            )
        if self._drill.has_schemas:
            await self._running()
            await registries.set_mode(cluster, "IMPORT")

    async def _restore_settings(self, topics: list[TopicMetadata]) -> None:
        client, drill, new_id = self._client, self._drill, self._destination.nodes.new_id
        _, image = await self._destination.nodes.read_metadata()
        await self._running()
        for topic in topics:
            if changed := changes(topic.configs, drill.topics[topic.name][2] | {MIRROR_WRITER: self._writer}):
                await self._remove(
                    f"configs of {topic.name}", partial(client.admin.alter_topic_config, topic.name, changed)
                )
        for group in sorted({*image.group_configs, *drill.group_configs}):
            if (configs := drill.group_configs.get(group, {})) != image.group_configs.get(group, {}):
                await configure(client, configs, group=group)
        for digests in pieces(sorted(image.security.tokens.keys() - drill.tokens), AT_ONCE):
            tokens = requests.RemoveTokensRequest(digests, new_id())
            await self._remove("new tokens", partial(send_change, client, tokens, ConfigsAltered))
        for entries in pieces(sorted(_acls(image) - drill.acls), AT_ONCE):
            filters = tuple(requests.AclFilter(*msgspec.structs.astuple(each)) for each in entries)
            acls = requests.DeleteAclsRequest(filters, new_id())
            await self._remove("new ACLs", partial(send_change, client, acls, requests.DeleteAclsResponse))
        for entities in pieces(sorted(each for each in image.quotas if each not in drill.quotas), AT_ONCE):
            limits = tuple(requests.QuotaChange(each, dict.fromkeys(image.quotas[each])) for each in entities)
            quotas = requests.AlterQuotasRequest(limits, new_id())
            await self._remove("new quotas", partial(send_change, client, quotas, requests.QuotasAltered))
        for name in sorted(image.security.users.keys() - drill.users):
            await self._remove(f"user {name}", partial(client.admin.remove_user, name))

    async def _resume(self, topics: list[TopicMetadata]) -> None:
        name, origins = self._store.state.name, await ancestors_of(self._client, map(id_of, topics))
        mirrored = (OriginChange(each, self._writer, name, it and _as_mirrored(it)) for each, it in origins.items())
        if await self._destination.alter_origins(mirrored):
            raise promotion.NotReady("another command is ending the drill.", hint="See: ottla mirror show")
        site = await read_site(self._client)
        await self._running()
        if site.role == "drill":
            await store_site(self._client, replace(site, role="standby"))
        await self._store.update(self._restored)
        await self._destination.refresh()

    def _restored(self, state: MirrorState) -> MirrorState:
        drill, lacking = self._drill, set(self._result.lacking)
        if state.drill is None or state.drill.began_ms != drill.began_ms:
            return state
        assert drill.cut is not None
        cut = drill.cut.without(lambda topic, _: topic in lacking)
        return replace(
            state,
            drill=None,
            cut=replace(
                cut, topics={name: (None,) * len(it) if name in lacking else it for name, it in cut.topics.items()}
            ),
            topics={name: each for name, each in drill.statuses.items() if name not in lacking},
            has_schemas=drill.has_schemas,
            promoted=frozenset(),
            ended_ms=0,
            saved=(*state.saved, *self._result.saved),
            lacks_holes=True,
            restarts=state.restarts + 1,
        )


def _as_mirrored(origin: TopicOrigin) -> TopicOrigin:
    return replace(origin, ends=(), epochs=(), descent=origin.descent and Descent(origin.descent.ancestry))


def _by_partition(progress: Iterable[GroupPosition]) -> dict[tuple[str, int], GroupPosition]:
    return {each.key: each for each in progress}
