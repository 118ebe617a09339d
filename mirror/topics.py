"""Decides for each topic of the source what the mirror does with it, and creates, grows and rewinds topics here.

| the topic here                                         | what happens                                          |
|--------------------------------------------------------|-------------------------------------------------------|
| is missing                                             | it is created; if it was promoted, only by a resync   |
| is mirrored, and its origin is the source's topic      | it is copied                                          |
| is mirrored, and its origin was undeleted completely   | the copy continues from the undeleted topic           |
| is mirrored, and the source's topic is another one     | it goes to the trash, and the new one is copied       |
| was promoted after the source's topic                  | it stays; later records of the source are reported    |
| is the origin of the source's topic, promoted later    | failback: once unused, it is rewound and then copied  |
| is the origin of the source's topic, still mirrored    | a loop, which is refused                              |
| is empty                                               | it becomes mirrored                                   |
| has other records                                      | it stays, and promotions are refused                  |

A former primary is fenced, so there each topic that the source has too is rewound and copied without a command.
"""

import logging
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from ottla.backup.restored_topics import CONCURRENCY, count_machines
from ottla.client.administration.owners import is_refused_config
from ottla.client.administration.requests import grow_copy
from ottla.client.errors import OttlaError, TopicExists
from ottla.common import kafka_streams
from ottla.common.messages import counted, each_of, some_of
from ottla.common.owners import OWNER, STREAMS, has_role
from ottla.common.reasons import Reason
from ottla.common.tasks import bounded_gather
from ottla.log.model import TopicIdPartition
from ottla.protocol.ancestry import Ancestry, Descent
from ottla.protocol.config_rules import elements
from ottla.protocol.config_tables import NEWEST_TABLES
from ottla.protocol.keys import KEY_INDEX, is_indexed
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.mirror_state import NO_EPOCH, Divergence, MirrorState, Notice, PartitionStatus, Rewind, TopicStatus
from ottla.protocol.mirrors import MIRROR_WRITER, MIRRORED_MS, OriginChange, TopicOrigin, ancestry_of
from ottla.protocol.trash import UndeleteMark
from ottla.raft.metadata.image import DEFAULT_REPLICATION_FACTOR
from ottla.raft.metadata.placement import inherited_factor

from . import configs as topic_rules
from .copier import Copier, PartitionCopy
from .destination import Destination, ancestors_of, id_of, mirror_of, partitions_of, writer_of
from .groups import GroupWriter, live_readers
from .ottla_source import OttlaSource, SourceAncestor
from .removal import REMOVED, Removal, is_saved, saved_name, stamp_of
from .settings import MirrorSettings
from .source import TOPIC, ResourceConfigs, SourceCluster, SourceTopic
from .stored import OwnedState, Replaced
from .system_topics import select_topics

log = logging.getLogger("ottla.mirror")

EXCLUDE = "Or leave it out with the setting exclude."
DELETED = "is not in the source any more"
PROMOTED_LATER = "was promoted in the source after the promotion here"
_EVERYTHING = 2**62


class MirrorLoop(OttlaError):
    """The source is a mirror of this cluster."""

    code = "OTTLA-MIRROR-LOOP"


class _Pair(NamedTuple):
    """A source topic, with its TopicOrigin (``their``) and the origin of the local topic of that name (``own``)."""

    topic: SourceTopic
    their: TopicOrigin | None
    own: TopicOrigin | None
    source_id: str
    ancestry: Ancestry  # of the source topic

    @property
    def is_copy(self) -> bool:
        """Whether the local topic is a copy of the source topic."""
        own = self.own
        return own is not None and own.cluster_id == self.source_id and own.topic_id == self.topic.topic_id

    @property
    def is_undeleted(self) -> bool:
        """Whether the source's topic has all records of the deleted one from which the local topic was copied."""
        own, their = self.own, self.their
        if own is None or their is None or not their.is_planned:
            return False
        return own.cluster_id == their.cluster_id == self.source_id and own.topic_id == their.topic_id

    @property
    def new_ancestor(self) -> TopicOrigin:
        """The origin with which a copy of the source's topic begins."""
        generation, descent = self.their.generation + 1 if self.their else 1, Descent(self.ancestry.inherited())
        return TopicOrigin(self.source_id, self.topic.topic_id, generation=generation, descent=descent)

    @property
    def continued_ancestor(self) -> TopicOrigin:
        """The ancestor of a mirrored topic. The source's topic may have grown, or been promoted, since it began."""
        return replace(self.own, descent=self.new_ancestor.descent) if self.own else self.new_ancestor

    def is_failback(self, cluster_id: str, topic_id: str) -> bool:
        """Return whether the source's topic is a copy of the local topic with these ids.

        If each was once copied from the other, the more recent copy decides.
        """
        if self.their is None or (self.their.cluster_id, self.their.topic_id) != (cluster_id, topic_id):
            return False
        return self.own is None or not self.is_copy or self.own.generation < self.their.generation


@dataclass
class _Decisions:
    """The decisions of one round: the topics to copy, to rewind first, to leave as promoted, and to refuse as loops."""

    copied: dict[str, TopicOrigin]
    rewinds: dict[str, dict[int, Divergence]] = field(default_factory=dict)  # before they are copied
    promoted: dict[str, TopicOrigin] = field(default_factory=dict)
    loops: list[str] = field(default_factory=list)
    recreated: list[_Pair] = field(default_factory=list)
    readers: dict[str, set[str]] | None = None  # the groups with members here, by topic; None: not needed so far

    def rewind(self, pair: _Pair, partitions: dict[int, Divergence]) -> None:
        self.copied[pair.topic.name], self.rewinds[pair.topic.name] = pair.new_ancestor, partitions


class TopicFollower:
    """Keeps the mirror's topics in step with the source's, and tells the copier what to copy. Raises OttlaError."""

    def __init__(self, settings: MirrorSettings, copier: Copier, ottla: OttlaSource | None, stored: OwnedState) -> None:
        self.notices: list[Notice] = []
        self.defaults: dict[str, str] = {}  # what topics inherit here
        self.has_store = self.records_ancestry = False
        self.is_fenced = False  # the source has succeeded this cluster
        self.is_in_use = False  # a topic waits for its failback, so this cluster is no standby yet
        self.copied: dict[str, TopicOrigin] = {}  # the topics whose partitions the copier has
        self.promoted: dict[str, TopicOrigin] = {}  # those whose origins the source still has
        self._settings = settings
        self._copier = copier
        self._source: SourceCluster = copier.source
        self._destination: Destination = copier.destination
        self._ottla = ottla
        self._stored = stored
        self._configs: dict[str, ResourceConfigs] = {}  # of the source's topics
        self._problems: defaultdict[tuple[str, str, bool, str], list[str]] = defaultdict(list)  # of the running round
        self._seen: object = None  # both clusters' topics in the last round

    def _name(self, topic: str, problem: str, remedy: str, *, blocks: bool = True, reason: str = "") -> None:
        self._problems[problem, remedy, blocks, reason].append(topic)

    def _shape(self) -> object:
        state = self._stored.state
        theirs = {name: (topic.uuid, len(topic.leaders)) for name, topic in self._source.topics.items()}
        ours = {name: (topic.topic_id, writer_of(topic)) for name, topic in self._destination.topics.items()}
        return theirs, ours, state.resync_wanted, state.promotion, state.promoted, self.is_fenced

    async def follow(self, *, with_configs: bool) -> bool:
        """Create, grow and rewind topics to follow the source. Returns whether the copier got new partitions."""
        await self._source.refresh()
        await self._destination.refresh()
        if (shape := self._shape()) == self._seen and not with_configs:
            return False
        await self._stored.refresh()  # the source may have kept this round waiting for longer than a promotion
        self._seen, self._problems, before = None, defaultdict(list), set(self._copier.copies.values())
        names = [name for name, topic in self._source.topics.items() if not (topic.is_internal or is_saved(name))]
        chosen, left_out = select_topics(self._settings, self._stored.state, names)
        selected = {name: self._source.topics[name] for name in sorted(chosen)}
        await self._read_configs([name for name in selected if with_configs or name not in self._configs])
        await self._delete_reset_state()
        wanted = await self._decide({name: topic for name, topic in selected.items() if name in self._configs})
        await bounded_gather(CONCURRENCY, (partial(self._match, selected[name]) for name in wanted))
        await self._destination.refresh()
        await self._copy(selected, [name for name in wanted if name in self._destination.topics], wanted)
        self._name_orphans(selected)
        self.notices = [
            Notice(f"{each_of(sorted(topics))} {problem}.", remedy, blocks, tuple(sorted(topics)), reason=reason)
            for (problem, remedy, blocks, reason), topics in self._problems.items()
        ]
        self.notices += left_out
        if unmatched := self._settings.unmatched(names):
            problem = f"No topic of the source matches {some_of([repr(each) for each in unmatched])}."
            remedy = 'A pattern is a regular expression for the whole name. Give several as a list: ["a.*", "b.*"]'
            self.notices.append(Notice(problem, remedy, blocks=not selected))
        self._seen = shape
        return not before.issuperset(self._copier.copies.values())

    def _name_orphans(self, selected: Mapping[str, SourceTopic]) -> None:
        for name in sorted((self._stored.state.topics.keys() & self._destination.topics.keys()) - selected.keys()):
            is_deleted = self._ottla is not None and name not in self._source.topics
            problem = DELETED if is_deleted else f"{DELETED}, or not selected, or not visible to the mirror's user"
            remedy = "Its records stay here, also in a promotion, and may exist nowhere else."
            self._name(name, problem, remedy, blocks=False, reason=Reason.DELETED_IN_SOURCE if is_deleted else "")

    async def _delete_reset_state(self) -> None:
        """Move the copies of internal topics of Streams that an Ottla source has deleted to the trash.

        A reset deletes them, and rewinds the group. With the old state and the new offsets, records would count twice.
        Java's Kafka Streams records no owner, so its mirrored topics are only renamed.
        """
        here, own = dict(self._destination.topics), (self._settings.name, *[""] * self.is_fenced)
        gone = [
            topic
            for name, topic in here.items()
            if name not in self._source.topics and writer_of(topic) in own and not is_saved(name)
            if has_role(name, here, STREAMS) or kafka_streams.may_be_internal(name, topic.configs)
        ]
        if not gone or self._ottla is None:
            return
        await self._ottla.nodes.refresh()  # a broker's Kafka metadata may be outdated
        listed = {each.name for each in self._ottla.nodes.topics.values()}
        for topic in (each for each in gone if each.name not in listed):
            if has_role(topic.name, here, STREAMS):
                await self._move_to_trash(topic, "has the state of a Streams application that was reset in the source")
            else:
                await self._set_aside(topic)
        await self._destination.refresh()

    async def _set_aside(self, topic: TopicMetadata) -> None:
        """Rename a topic that the source has deleted, if a group may be the Kafka Streams application that owns it."""
        admin = self._destination.client.admin
        groups = (each.group_id for each in (await admin.list_groups()).groups)
        cause = "seems to have the state of a Kafka Streams application that was reset in the source"
        if kafka_streams.has_application(topic.name, groups) and await self._move_to_trash(topic, cause):
            name = saved_name(REMOVED, stamp_of(self._destination.clock.now_ms()), topic.name)
            try:
                await self._destination.retrying(partial(admin.undelete_topic, id_of(topic), name, skip_missing=True))
                log.warning("The records of %s stay in the topic %s.", topic.name, name)
            except OttlaError as error:  # copying must continue
                log.warning("To keep its records: ottla topic undelete %s --as %s (%s)", topic.name, name, error)

    async def _move_to_trash(self, topic: TopicMetadata, cause: str) -> bool:
        """Delete an outdated copy. If that is refused, add a notice, and return False."""
        try:
            await self._stored.update(partial(_without_topic, topic))
            await self._destination.delete_topic(topic.name)
        except OttlaError as error:
            if error.retriable or isinstance(error, Replaced):
                raise
            self._name(
                topic.name, f"{cause}, but the old mirrored topic stays: {error.args[0].rstrip('.')}", error.hint
            )
            return False
        log.warning("%s %s. The old mirrored topic is in the trash for a day.", topic.name, cause)
        return True

    async def _read_configs(self, names: list[str]) -> None:
        needed = {*NEWEST_TABLES.defaults.values(), *topic_rules.INHERITED, "retention.groups"}
        for name, found in (await self._source.configs(TOPIC, names)).items():
            if isinstance(found, ResourceConfigs):
                values = {key: value for key, value in found.values.items() if key in found.own or key in needed}
                self._configs[name] = found._replace(values=values)
            elif found.retriable:
                raise found
            else:
                problem = f"has configs that the source does not show ({found.code})"
                self._name(name, problem, f"Allow DescribeConfigs on it in the source. {EXCLUDE}")

    # --- decisions ---------------------------------------------------------------------------------------------------

    async def _decide(self, selected: Mapping[str, SourceTopic]) -> dict[str, TopicOrigin]:
        """Return the topics to copy with their origins, after rewinding those that need it."""
        self.is_in_use = False
        found = await self._decide_each(selected)
        if found.loops and not found.copied and not self._stored.state.promoted:
            problem = f"the source mirrors {some_of(found.loops)} from this cluster, so this would be a loop."
            raise MirrorLoop(problem, hint="To go back, first promote the topics there: ottla mirror promote")
        if asked := sorted({*found.loops} & {*self._stored.state.resync_wanted}):
            reason = f"the source mirrors {some_of(asked)} from this cluster. To fail back, first promote it"
            await self._stored.update(partial(replace, resync_wanted=(), refusal=reason))
            raise OttlaError(f"{reason}.", retriable=True)
        await self._replace(found)
        self.promoted = found.promoted
        await self._name_late_records(found.promoted)
        for name in await self._rewind(found.rewinds, found.copied):
            del found.copied[name]
        return found.copied

    async def _decide_each(self, selected: Mapping[str, SourceTopic]) -> _Decisions:
        here, found = self._destination.topics, _Decisions({})
        unchanged = {name: self.copied[name] for name, topic in selected.items() if self._is_unchanged(topic)}
        others = (id_of(here[name]) for name in selected if name in here and name not in unchanged)
        ours = await ancestors_of(self._destination.client, others)
        theirs = {} if self._ottla is None else await self._ottla.origins(it.topic_id for it in selected.values())
        for name, topic in selected.items():
            local = here.get(name)
            ancestry, their, is_mirrored = theirs.get(topic.topic_id) or SourceAncestor(
                ancestry_of(topic.topic_id, None)
            )
            own = unchanged.get(name) or (None if local is None else ours[id_of(local)])
            pair = _Pair(topic, their, own, self._source.cluster_id, ancestry)
            if name in unchanged:
                found.copied[name] = pair.continued_ancestor if topic.topic_id in theirs else unchanged[name]
            elif is_mirrored and their is not None and their.cluster_id == self._destination.cluster_id:
                found.loops.append(name)
                self._name(name, "is mirrored from this cluster to the source", "", blocks=False)
            else:
                await self._decide_one(pair, local, found)
        return found

    def _is_unchanged(self, topic: SourceTopic) -> bool:
        local, copy = self._destination.topics.get(topic.name), self._copier.copies.get((topic.name, 0))
        if local is None or copy is None or topic.name in self._stored.state.resync_wanted:
            return False
        is_same = (copy.source_id, copy.target.topic_id) == (topic.topic_id, local.topic_id)
        return is_same and writer_of(local) == self._settings.name

    async def _decide_one(self, pair: _Pair, local: TopicMetadata | None, found: _Decisions) -> None:
        """Record in ``found`` whether to copy, rewind or skip a topic. The module's docstring has the rules."""
        name, state = pair.topic.name, self._stored.state
        if name in state.rewinds:
            found.copied[name] = pair.new_ancestor
        elif local is not None and mirror_of(local):
            await self._decide_mirrored(pair, local, found)
        elif local is not None and pair.is_failback(self._destination.cluster_id, id_of(local)):
            await self._decide_failback(pair, local, found)
        elif local is not None and (own := pair.own) is not None and pair.is_copy:
            if name in state.resync_wanted or self.is_fenced:
                found.rewind(pair, {n: Divergence(own.fork(n), own.end(n)) for n in range(len(local.partitions))})
            else:
                found.promoted[name] = own
        elif name in state.promoted:
            remedy = "To copy it again, delete it here if it exists, and run: ottla mirror resync --promoted"
            self._name(name, "is not copied, because it was promoted and then deleted", remedy, blocks=False)
        elif state.ended_ms:
            self._name(name, "is in the source, but was not copied before the promotion", "", blocks=False)
        elif local is None:
            found.copied[name] = pair.new_ancestor
        elif self.is_fenced or await self._is_empty(local):
            found.rewind(pair, dict.fromkeys(range(len(local.partitions)), Divergence(0, 0)))
        else:
            remedy = f"They may exist only here. Back them up before you delete the topic here. {EXCLUDE}"
            self._name(name, "is not copied, because a topic of that name has other records here", remedy)

    async def _decide_failback(self, pair: _Pair, local: TopicMetadata, found: _Decisions) -> None:
        """Decide whether to rewind and mirror a local topic from which the source's topic was copied.

        The local topic is left alone while groups read it. If it was itself promoted earlier, the operator must also
        request a resync, because the source's promotion may be only a drill.
        """
        name, state = local.name, self._stored.state
        if found.readers is None:
            found.readers = await live_readers(self._destination)
        if (name in state.promoted or state.ended_ms) and name not in state.resync_wanted:
            remedy = "Unless that is a drill, let it mirror the source again: ottla mirror resync --promoted"
            self._name(name, PROMOTED_LATER, remedy, blocks=False, reason=Reason.PROMOTED_LATER)
        elif name in found.readers and self.is_fenced:
            raise OttlaError("the members of this cluster's groups have not been removed yet.", retriable=True)
        elif name in found.readers:
            self.is_in_use = True
            groups = some_of(sorted(found.readers[name]))
            remedy = "If the source is the primary now, stop them. Members that were killed leave within a minute."
            self._name(name, f"is not copied, because groups still read it here: {groups}", remedy)
        else:
            assert pair.their is not None
            found.rewind(pair, self._failback(local, pair.their))

    async def _decide_mirrored(self, pair: _Pair, local: TopicMetadata, found: _Decisions) -> None:
        name = local.name
        statuses = known.partitions if (known := self._stored.state.topics.get(name)) else ()
        if mirror_of(local) != self._settings.name:
            problem = f"is not copied, because the mirror {mirror_of(local)} has a topic of that name"
            self._name(name, problem, EXCLUDE, blocks=name not in self._stored.state.promoted)
        elif writer_of(local) != self._settings.name:
            pass  # a command has fenced this process
        elif pair.their is not None and pair.is_undeleted and not any(each.is_stopped for each in statuses):
            self._copier.remove(lambda copy: copy.key[0] == name)
            await self._stored.update(partial(_without_epochs, name))
            complete_ms = min([pair.their.time_ms, *(each.complete_ms for each in statuses if each.complete_ms)])
            found.rewind(pair, self._failback(local, replace(pair.their, time_ms=complete_ms)))
        elif pair.own is not None and not pair.is_copy:
            found.recreated.append(pair)
        else:
            found.copied[name] = pair.continued_ancestor
            copies = self._copier.copies.values() if name in self._stored.state.resync_wanted else ()
            if stopped := [copy for copy in copies if copy.key[0] == name and copy.is_stopped]:
                found.rewind(pair, {copy.key[1]: _divergence_of(copy) for copy in stopped})

    async def _replace(self, found: _Decisions) -> None:
        """Move the copies of recreated topics to the trash, and decide to copy the new topics."""
        destination, theirs = self._destination, {} if self._ottla is None else self._ottla.nodes.topics
        for pair in found.recreated:
            topic, name, now_ms = pair.topic, pair.topic.name, destination.clock.now_ms()
            if topic.topic_id in theirs and UndeleteMark.of(theirs[topic.topic_id].configs):
                continue  # it may turn out to be the same topic
            await self._read_configs([name])
            if not await self._move_to_trash(destination.topics[name], "was deleted and created again in the source"):
                continue
            await self._stored.update(partial(_with_recreated, name, now_ms))
            found.copied[name] = pair.new_ancestor
        if found.recreated:
            await destination.refresh()

    def _failback(self, local: TopicMetadata, their: TopicOrigin) -> dict[int, Divergence]:
        tombstones_ms = self._tombstones_ms(local.name)
        is_reset = tombstones_ms is not None and self._destination.clock.now_ms() - their.time_ms > tombstones_ms
        epochs = dict(enumerate(their.epochs))
        return {
            number: Divergence(their.fork(number), their.end(number), epochs.get(number, NO_EPOCH), is_reset)
            for number in range(len(local.partitions))
        }

    def _tombstones_ms(self, name: str) -> int | None:
        """Return for how long the source keeps a topic's tombstones, or None if it does not compact it."""
        values = self._configs[name].values
        return int(values["delete.retention.ms"]) if "compact" in elements(values.get("cleanup.policy", "")) else None

    async def _is_empty(self, local: TopicMetadata) -> bool:
        logs = await self._destination.nodes.describe_logs(partitions_of(local))
        return not any(each.log_end for each in logs.values())

    async def _name_late_records(self, promoted: Mapping[str, TopicOrigin]) -> None:
        keys = [(name, number) for name in promoted for number in range(len(self._source.topics[name].leaders))]
        ends = await self._source.offsets(keys, "end")
        for name in sorted({name for (name, number), end in ends.items() if end > promoted[name].end(number)}):
            remedy = "If producers still write there, move them here. A failback or return keeps these records there."
            self._name(name, "is promoted, but has later records in the source", remedy, blocks=False)

    # --- rewinds -----------------------------------------------------------------------------------------------------

    async def _rewind(self, new: Mapping[str, dict[int, Divergence]], wanted: dict[str, TopicOrigin]) -> list[str]:
        """Truncate the diverged topics in ``new``, and finish interrupted rewinds. Returns the topics that failed."""
        stamp, asked = stamp_of(self._destination.clock.now_ms()), self._stored.state.resync_wanted

        def begin(state: MirrorState) -> MirrorState:
            if state.promotion is not None or state.drill is not None:
                raise OttlaError("a promotion is running.", retriable=True)
            state = replace(state, resync_wanted=tuple(name for name in state.resync_wanted if name not in asked))
            if not (again := new.keys() | (state.promoted.intersection(asked) - self._destination.topics.keys())):
                return state
            rewinds = {name: Rewind(stamp, partitions) for name, partitions in new.items()} | state.rewinds
            return replace(state, rewinds=rewinds, promoted=state.promoted - again, ended_ms=0)

        if new or asked:
            await self._stored.update(begin)
        pending = {name: each for name, each in self._stored.state.rewinds.items() if name in wanted}
        if not (pending := {name: each for name, each in pending.items() if name in self._destination.topics}):
            return []
        writer = f"{self._settings.name}/{self._stored.owner}"
        await self._stored.update(partial(_without_cuts, {name: each.partitions for name, each in pending.items()}))
        self._copier.remove(lambda copy: copy.key[0] in pending)
        await self._destination.fence(pending, writer)
        return await self._execute(pending, writer, wanted)

    async def _execute(self, rewinds: Mapping[str, Rewind], writer: str, wanted: dict[str, TopicOrigin]) -> list[str]:
        """Truncate topics to where they diverge from the source, and return those that could not be truncated.

        Group offsets are lowered to the new log ends. Each topic's TopicOrigin records which offsets were truncated.
        """
        destination, ends, saved = self._destination, dict[tuple[str, int], int](), list[str]()

        async def rewind(name: str) -> bool:
            removal = Removal(destination, writer, rewinds[name].stamp)
            try:
                common = await removal.rewind(destination.topics[name], rewinds[name])
                wanted[name] = replace(wanted[name], replaced=await removal.replaced_offsets(name, common))
            except OttlaError as error:
                if error.retriable:
                    raise
                self._name(name, f"cannot be truncated to what the source has: {str(error).rstrip('.')}", "")
                return False
            ends.update(((name, number), end) for number, end in common.items())
            saved.extend(removal.saved_topics([name]))
            return True

        results = await bounded_gather(CONCURRENCY, (partial(rewind, name) for name in rewinds))
        done = [name for name, is_done in zip(rewinds, results, strict=True) if is_done]
        for name in saved:
            log.warning("Records that the source lacks were moved to the topic %s.", name)
        unwritten = await destination.retrying(partial(GroupWriter(destination, writer).settle, None, ends))
        if groups := [*unwritten.with_members, *unwritten.refused]:
            problem = f"stop the members of {some_of(groups)} here: they have read records that were removed."
            raise OttlaError(problem, retriable=True)
        changes = [OriginChange(id_of(destination.topics[n]), writer, self._settings.name, wanted[n]) for n in done]
        if await destination.alter_origins(changes):
            raise OttlaError("another process has changed the same topics meanwhile.", retriable=True)
        await self._stored.update(partial(_after_rewinds, done, saved))
        await destination.refresh()
        return [name for name in rewinds if name not in done]

    # --- copied topics -----------------------------------------------------------------------------------------------

    async def _match(self, topic: SourceTopic) -> None:
        """Create the local copy of a source topic, or give an existing copy the source's configs and partitions."""
        name, admin = topic.name, self._destination.client.admin
        local, count = self._destination.topics.get(name), len(topic.leaders)
        present = {} if local is None else local.configs
        followed = topic_rules.topic_configs(self._configs[name], present, self.defaults, has_store=self.has_store)
        for config in followed.refused:
            self._name(name, f"is copied without {config}, which Ottla does not accept", "", blocks=False)
        try:
            if local is None:
                configs = {**followed.configs, MIRROR_WRITER: self._settings.name}
                await self._create(name, count, topic.replication_factor, configs)
                return
            if len(local.partitions) < count:
                if is_indexed(present):  # the source has grown without its index, which it may have again by now
                    await admin.alter_topic_config(name, {KEY_INDEX: None})
                    present = {key: value for key, value in present.items() if key != KEY_INDEX}
                await grow_copy(self._destination.client.cluster, name, count)
            elif len(local.partitions) > count:
                remedy = f"Add partitions in the source, or delete it here: ottla topic rm TOPIC. {EXCLUDE}"
                self._name(name, "has more partitions here than in the source, so keys would move", remedy)
            if changes := topic_rules.changes(present, followed.configs):
                await self._configure(name, changes)
        except OttlaError as error:
            if error.retriable:
                raise
            self._name(name, f"cannot follow the source: {str(error).rstrip('.')}", EXCLUDE)

    async def _configure(self, name: str, changes: dict[str, str | None]) -> None:
        admin = self._destination.client.admin
        try:
            await admin.alter_topic_config(name, changes)
        except OttlaError as error:  # a standby cluster at feature level 6 gets the owner when it is finalized
            if not (is_refused_config(error) and changes.pop(OWNER, None)):
                raise
            if changes:
                await admin.alter_topic_config(name, changes)

    async def _create(self, name: str, count: int, factor: int, configs: Mapping[str, str]) -> None:
        """Create a topic unless it exists, with this cluster's default replication factor.

        If the source's ``factor`` is above three, that is used instead, up to the number of machines.
        """
        client = self._destination.client
        replicas = inherited_factor(factor, count_machines(client)) if factor > DEFAULT_REPLICATION_FACTOR else None
        with suppress(TopicExists):  # the next round decides about it
            await client.admin.create_topic(name, count, replicas, configs)
            log.info("Created %s with %s.", name, counted(count, "partition"))

    async def _copy(
        self, selected: Mapping[str, SourceTopic], names: Iterable[str], wanted: Mapping[str, TopicOrigin]
    ) -> None:
        """Store the ancestors that are new or have another ancestry, and set the copier's topics to ``names``."""
        here, writer = self._destination.topics, self._settings.name
        origins = {name: wanted[name] for name in names if writer_of(here[name]) == writer}
        ids = {name: id_of(here[name]) for name in origins}
        stored = await ancestors_of(self._destination.client, ids.values())
        changes = [
            OriginChange(ids[name], writer, writer, origin)
            for name, origin in origins.items()
            if (known := stored[ids[name]]) is None or (self.records_ancestry and known.descent != origin.descent)
        ]
        refused = await self._destination.alter_origins(changes)
        self.copied = {name: origin for name, origin in origins.items() if ids[name] not in refused}
        self._copier.remove(lambda copy: copy.key[0] not in self.copied or copy.target.topic_id != ids[copy.key[0]])
        for name in self.copied:
            self._add_partitions(selected[name], here[name])

    def _add_partitions(self, topic: SourceTopic, local: TopicMetadata) -> None:
        state, tombstones_ms = self._stored.state, self._tombstones_ms(topic.name)
        known = state.topics.get(topic.name)
        statuses = known.partitions if known is not None and known.topic_id == local.topic_id else ()
        for number in range(min(len(topic.leaders), len(local.partitions))):
            if (copy := self._copier.copies.get(key := (topic.name, number))) is None:
                status = statuses[number] if number < len(statuses) else PartitionStatus()
                copy = PartitionCopy(key, TopicIdPartition(id_of(local), number), topic.topic_id, status)
                self._copier.add(copy)
            copy.tombstones_ms = tombstones_ms


def _divergence_of(copy: PartitionCopy) -> Divergence:
    if copy.diverged_at is None:  # it has no records of its own
        return Divergence(_EVERYTHING, _EVERYTHING, is_reset=True)
    return Divergence(copy.diverged_at, copy.diverged_at)


def _without_topic(topic: TopicMetadata, state: MirrorState) -> MirrorState:
    if state.promotion is not None or topic.name in state.promoted:
        raise OttlaError("a promotion is running.", retriable=True)
    return _without_cuts({topic.name: range(len(topic.partitions))}, state)


def _with_recreated(name: str, now_ms: int, state: MirrorState) -> MirrorState:
    recent = {each: time_ms for each, time_ms in state.recreated.items() if now_ms - time_ms < MIRRORED_MS}
    return replace(state, recreated={**recent, name: now_ms})


def _without_epochs(name: str, state: MirrorState) -> MirrorState:
    """Return the state without the source's leader epochs in a topic, which an undelete does not keep."""
    if (topic := state.topics.get(name)) is None:
        return state
    partitions = tuple(replace(each, epochs=()) for each in topic.partitions)
    return replace(state, topics={**state.topics, name: replace(topic, partitions=partitions)})


def _without_cuts(partitions: Mapping[str, Collection[int]], state: MirrorState) -> MirrorState:
    """Return the state with these partitions removed from its cut, so that a promotion does not truncate them."""
    if state.cut is None:
        return state
    topics = dict(state.cut.topics)
    for name, numbers in partitions.items():
        before = dict(enumerate(topics.get(name, ())))
        topics[name] = tuple(None if n in numbers else before.get(n) for n in range(max(len(before), max(numbers) + 1)))
    cut = state.cut.without(lambda topic, number: number in partitions.get(topic, ()))
    return replace(state, cut=replace(cut, topics=topics))


def _after_rewinds(names: Collection[str], saved: Collection[str], state: MirrorState) -> MirrorState:
    topics = dict(state.topics)
    for name in (name for name in names if name in topics and name in state.rewinds):
        partitions = tuple(
            PartitionStatus(epochs=each.epochs) if number in state.rewinds[name].partitions else each
            for number, each in enumerate(topics[name].partitions)
        )
        topics[name] = TopicStatus(topics[name].topic_id, partitions)
    rewinds = {name: each for name, each in state.rewinds.items() if name not in names}
    return replace(state, topics=topics, rewinds=rewinds, saved=tuple(dict.fromkeys((*state.saved, *saved))))
