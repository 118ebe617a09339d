"""Makes mirrored topics ordinary ones, for `ottla mirror promote`, a switch, a failover and a drill.

A planned promotion first has the mirror's process check that the source is quiet and completely copied. A forced one
needs neither the source nor the process, and goes back to the last cut. Then both take these steps:

1. Record the promotion in the mirror's stored state. No further cut can be stored until step 6.
2. Fence the process, and any other attempt at this promotion, by giving the topics a new writer id.
3. If it is forced: save the records beyond the cut in other topics, record that they are saved, and truncate.
4. Commit the groups' offsets. If no mirror imports schemas any more, let the schema registry assign ids again.
5. Raise the leader epochs above the source's, so that Kafka clients validate their positions. Remove the writer and
   store the fork offsets, in one command for many topics. Producers succeed from then on.
6. Store the cluster's new role. Record in the stored state that the topics are promoted.

Each step can be repeated, so the same command finishes one that was interrupted.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from ottla.client.errors import OttlaError
from ottla.client.reports.mirrors import if_source_is_lost
from ottla.common.command_errors import NotFound
from ottla.common.messages import each_of, some_of
from ottla.common.reasons import Reason
from ottla.common.tasks import bounded_gather
from ottla.log.model import TopicIdPartition
from ottla.protocol.ancestry import Descent
from ottla.protocol.keys import is_indexed
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.mirror_state import NO_EPOCH, Drill, MirrorState, PartitionCut, Promotion
from ottla.protocol.mirrors import STATE_PREFIX, MirroredLog, OriginChange, TopicOrigin
from ottla.protocol.sites import EPOCH_STEP, Site
from ottla.protocol.topic_patterns import matching, matching_with_positions

from .destination import Destination, StateStore, ancestors_of, id_of, mirror_of, writer_of
from .groups import GroupWriter, Unwritten, live_readers
from .removal import CONCURRENCY, Removal, stamp_of
from .roles import as_successor, read_site, state_of_mirror, store_site
from .schema_ids import dependent_mirrors, release_registry
from .settings import DEFAULT_NAME

log = logging.getLogger("ottla.mirror")

POLL_S = 0.1
PROCESS_TIMEOUT_S = 15.0
"""The mirror's process counts as not running if it has not stored its state for this long."""
WAIT_S = 120.0
TRANSACTION_S = 960.0
"""How long a promotion waits for open transactions. Kafka allows 15 minutes by default, which Flink may use."""
SKIPPED_OFFSETS = 1_000_000_000
"""A forced promotion skips a multiple of this in an indexed topic, so that no lost offset satisfies a condition."""


class NotReady(OttlaError):
    """The mirror is not ready for a promotion or resync, for example because the source is still in use."""

    code = "OTTLA-MIRROR-NOT-READY"


class Promoted(NamedTuple):
    """The result of a promotion. If it was forced, ``uncut`` names the partitions that do not end at the last cut."""

    topics: tuple[str, ...]
    state: MirrorState  # before it
    saved: list[str]
    uncut: list[str]
    groups: Unwritten
    importing: list[str]  # the other mirrors that keep the schema registry in mode IMPORT


def mirrored_topics(destination: Destination, state: MirrorState) -> list[str]:
    """Return the topics that a mirror can promote."""
    found = []
    for name, topic in destination.topics.items():
        is_own = writer_of(topic) == state.name or name in state.rewinds
        if mirror_of(topic) == state.name and is_own and not name.startswith(STATE_PREFIX):
            found.append(name)
    return sorted(found)


def chosen_topics(destination: Destination, state: MirrorState, pattern: str | None) -> tuple[str, ...]:
    """Return the mirrored topics that ``pattern`` matches. Raises NotFound if no mirrored or promoted topic does."""
    names = mirrored_topics(destination, state)
    if pattern is not None and not matching(pattern, (*names, *state.promoted)):
        raise NotFound(f"no topic of the mirror {state.name} matches {pattern}.", hint="List them: ottla mirror show")
    return tuple(names) if pattern is None else matching_with_positions(pattern, names)


def deleted_topics(state: MirrorState) -> set[str]:
    """Return the copied topics that an Ottla source has deleted."""
    return {name for each in state.notices if each.reason == Reason.DELETED_IN_SOURCE for name in each.topics}


def fenced_topics(destination: Destination, state: MirrorState) -> list[str]:
    """Return the promoted topics that a command has made read-only again."""
    return sorted(name for name in state.promoted & destination.topics.keys() if writer_of(destination.topics[name]))


def refuse_readers(groups: Iterable[str], outcome: str) -> None:
    """Raise NotReady if there are any of these groups, which read topics that a command would truncate."""
    if names := sorted(groups):
        hint = "If this is the right cluster, stop them first. Members that were killed leave within a minute."
        raise NotReady(f"{outcome}, because groups read this cluster's topics: {some_of(names)}.", hint=hint)


async def require_no_readers(destination: Destination, topics: Iterable[str]) -> None:
    """Raise NotReady if a group with members reads one of these topics."""
    readers = await live_readers(destination)
    refuse_readers({group for name in topics for group in readers.get(name, ())}, "nothing changed")


async def ensure_state(destination: Destination, site: Site) -> None:
    """Give a deposed cluster that has not begun to copy its successor the state that a promotion needs."""
    await destination.refresh()
    if not (state := await state_of_mirror(destination.client, site.peer_id, DEFAULT_NAME)).source_id:
        await destination.create_state(state.name)
        await StateStore(destination, state.name).update(partial(replace, source_id=site.peer_id, is_from_ottla=True))
    if site.mirror != state.name:
        await store_site(destination.client, replace(site, mirror=state.name))


def check_promoted(state: MirrorState, pattern: str | None) -> None:
    """Raise NotReady if a matching topic was promoted here and then again in the source, or is returning to Kafka.

    A script that repeats the promotion must not conclude that this cluster is the primary for such a topic.
    """
    for notice in state.notices:
        if notice.reason == Reason.PROMOTED_LATER and matching(pattern or ".*", notice.topics):
            raise NotReady(f"nothing was promoted: {notice.problem}", hint=f"{notice.remedy}, and promote it then.")
    if returned := matching(pattern or ".*", state.returns):
        problem = f"{each_of(returned)} is read-only, because its return to Kafka has begun."
        raise NotReady(problem, hint="If that was interrupted, finish it: ottla mirror return")


# --- requests to the mirror's process ---------------------------------------------------------------------------------


async def await_process(
    destination: Destination,
    store: StateStore,
    is_done: Callable[[MirrorState], bool],
    what: str,
    on_poll: Callable[[], Awaitable[None]] | None = None,
) -> MirrorState:
    """Poll the mirror's state until ``is_done``. Raises NotReady if the mirror is down, stuck or too slow."""
    clock, state = destination.clock, store.state
    began_s = heard_s = awaited_s = clock.monotonic()
    awaited = ""
    while not is_done(state):
        await asyncio.sleep(POLL_S)
        seen_ms, state, now_s = state.seen_ms, await store.refresh(), clock.monotonic()
        if state.seen_ms != seen_ms:
            heard_s = now_s
        if on_poll is not None:
            await on_poll()
        if state.promotion is not None and state.switch is None:
            raise NotReady("a promotion has begun meanwhile.", hint="See: ottla mirror show")
        if now_s - heard_s > PROCESS_TIMEOUT_S and not state.rewinds:
            problem = f"{what}: the process of the mirror does not run, or waits for the source."
            raise NotReady(problem, hint=f"Start it with ottla mirror run, and try again. {if_source_is_lost(state)}")
        if state.problem and state.problem_reason == Reason.OPEN_TRANSACTION:
            if awaited != (awaited := state.problem):
                log.warning("Waiting, because %s.", state.problem)
                awaited_s = now_s
            if now_s - awaited_s > TRANSACTION_S:
                raise NotReady(f"{what}: {state.problem}.", hint="Abort it in the source, and try again.")
            began_s = now_s
        elif now_s - began_s > (
            PROCESS_TIMEOUT_S if state.problem and not (state.switch and state.switch.is_begun) else WAIT_S
        ):
            problem = state.problem.rstrip(".") or "the mirror's process has not finished yet"
            raise NotReady(f"{what}: {problem}.", hint=f"See: ottla mirror show. {if_source_is_lost(state)}")
    return state


async def check(destination: Destination, store: StateStore, pattern: str | None) -> tuple[str, ...]:
    """Have the mirror's process check the source, and return the topics to promote. Raises NotReady."""
    request_id = destination.nodes.new_id()
    await store.update(lambda state: replace(state, check_wanted=request_id))

    def is_checked(state: MirrorState) -> bool:
        if state.check_wanted != request_id:
            raise NotReady("another promotion has begun meanwhile.", hint="See: ottla mirror show")
        return state.check is not None and state.check.request_id == request_id

    state = await await_process(destination, store, is_checked, "nothing was promoted")
    await destination.refresh()  # the check may have found new topics
    topics = chosen_topics(destination, state, pattern)
    is_last = len(topics) == len(mirrored_topics(destination, state))
    dependent = await dependent_mirrors(destination, state) if is_last else []
    if found := _obstacles(state, topics, pattern, is_last=is_last) + dependent:
        raise NotReady("\n  ".join(("nothing was promoted.", *found)))
    return topics


async def resync(destination: Destination, store: StateStore, topics: tuple[str, ...]) -> list[str]:
    """Have the mirror rewind ``topics`` and copy them again. Raises OttlaError.

    Returns the names of the new topics in which the records removed by the rewind are saved.
    """
    before = await store.update(lambda state: replace(state, resync_wanted=(*state.resync_wanted, *topics), refusal=""))

    def is_done(state: MirrorState) -> bool:
        return not {*state.resync_wanted, *state.rewinds}.intersection(topics)

    try:
        state = await await_process(destination, store, is_done, "the topics are not copied again yet")
    except BaseException:  # or a later process would execute it unexpectedly
        await store.update(lambda s: replace(s, resync_wanted=tuple(n for n in s.resync_wanted if n not in topics)))
        raise
    if state.refusal:
        raise NotReady(f"nothing changed, because {state.refusal}.", hint="See: ottla status")
    if left := [name for name in topics if name in state.promoted]:
        problem = f"{each_of(left)} is still promoted: the source lacks the topic from which it was copied."
        raise NotReady(
            problem,
            hint="The others are copied again. If these are not needed, delete them here, and repeat this command.",
        )
    return [name for name in state.saved if name not in before.saved]


def _obstacles(state: MirrorState, topics: Collection[str], pattern: str | None, *, is_last: bool) -> list[str]:
    """Return the reasons to refuse a planned promotion of ``topics``. With ``is_last``, no topic stays mirrored."""
    assert state.check is not None
    assert state.cut is not None
    found, chosen = [], set(topics)
    if written := [name for name in state.check.written if name in chosen]:
        remedy = "Stop the producers there. Leave out a topic that stays, such as a canary, with the setting exclude."
        found.append(f"The source still gets records in {some_of(written)}. {remedy}")
    if active := sorted(
        g for g, read in state.check.active.items() if chosen.intersection(read) or (is_last and not read)
    ):
        remedy = "Stop their consumers there. Static members and Kafka Streams stay until their session timeout, 45 s."
        found.append(f"These groups are still in use in the source: {some_of(active)}. {remedy}")
    return found + incomplete(state, topics, pattern)


def incomplete(state: MirrorState, topics: Collection[str], pattern: str | None) -> list[str]:
    """Return what the last cut lacks of the source's topics that match ``pattern``, and of its groups and settings."""
    found = _uncopied(state, topics)
    for notice in state.notices:
        concerned = not notice.topics or pattern is None or matching(pattern, notice.topics)
        if notice.blocks and concerned:
            found.append(f"{notice.problem} {notice.remedy}".rstrip())
    return found


def _uncopied(state: MirrorState, topics: Collection[str]) -> list[str]:
    assert state.cut is not None
    found: dict[str, list[str]] = {}
    orphans = {name for notice in state.notices for name in notice.topics}
    for name in topics:
        statuses = state.topics[name].partitions if name in state.topics else ()
        if name not in state.cut.topics or name in state.rewinds:
            found.setdefault("its mirroring has not begun", []).append(name)
        for number, cut in enumerate(state.cut.topics.get(name, ())):
            problem = statuses[number].problem if number < len(statuses) else ""
            if cut is None and (problem or name not in orphans):
                found.setdefault(problem or "the source does not give its end", []).append(f"{name}-{number}")
    return [f"{each_of(names)} is not copied completely: {problem}." for problem, names in found.items()]


# --- the promotion ----------------------------------------------------------------------------------------------------


async def begin(
    destination: Destination,
    store: StateStore,
    topics: tuple[str, ...],
    pattern: str | None,
    *,
    is_forced: bool,
    term: int = 0,
    drill: Drill | None = None,
    skips_checks: bool = False,
) -> None:
    """Record the start of a promotion. Does nothing if one is in progress, or a topic is already promoted.

    With a ``term``, the cluster succeeds its source. Raises NotReady if another command has come first, or, without
    ``skips_checks``, if one of the topics is being rewound.
    """
    promotion = Promotion(
        topics, is_forced, stamp_of(destination.client.cluster.time.now_ms()), pattern=pattern, term=term
    )
    restarts = store.state.restarts

    def change(state: MirrorState) -> MirrorState:
        if state.promotion is not None or not state.promoted.isdisjoint(topics):
            return state
        if state.restarts != restarts or state.drill is not None or (drill and (state.switch or state.cut is None)):
            raise NotReady("a switch or a drill has come first, so nothing changed.", hint="See: ottla mirror show")
        if not skips_checks and (unfinished := sorted(state.rewinds.keys() & set(topics))):
            problem = f"{each_of(unfinished)} still has records that the source lacks, so nothing was promoted."
            raise NotReady(problem, hint="Let ottla mirror run remove them, or choose other topics with --topic.")
        own = drill and replace(drill, cut=state.cut, statuses=state.topics, has_schemas=state.has_schemas)
        return replace(state, promotion=promotion, check_wanted="", drill=own)

    await store.update(change)


async def finish(destination: Destination, store: StateStore) -> Promoted | None:
    """Carry out the promotion that the mirror's state records. Returns None if there is none. Raises OttlaError."""
    await destination.refresh()  # first, so that an attempt that was paused does not fence the topics of a later term
    site, state = await read_site(destination.client), await store.refresh()
    if (promotion := state.promotion) is None:
        return None
    await _enter_drill(destination, site, state)
    writer = f"{state.name}/{destination.nodes.new_id()}"
    names = [n for n in promotion.topics if n in destination.topics and mirror_of(destination.topics[n]) == state.name]
    await destination.fence(names, writer)
    removal = Removal(destination, writer, promotion.stamp)
    targets = destination.partitions(names)
    logs = await destination.logs(writer, targets.values())
    cuts = {name: _cuts_of(state, destination.topics[name]) for name in names}
    if promotion.is_forced:
        beyond = {name: _beyond(cuts[name], name, targets, logs) for name in names}
        await _cut_back(destination, store, removal, {name: each for name, each in beyond.items() if each}, logs)
        logs = await destination.logs(writer, targets.values())
    ends: dict[tuple[str, int], int] = {key: logs[target].end for key, target in targets.items()}
    groups = await destination.retrying(partial(GroupWriter(destination, writer).settle, state.cut, ends))
    is_last = not (others := set(mirrored_topics(destination, state)).difference(promotion.topics))
    if await _includes(store, promotion, others):
        return await finish(destination, store)
    importing = await release_registry(destination, state) if is_last and state.has_schemas else []
    await _separate_logs(destination, state, writer, cuts, ends)
    await _open(destination, state, writer, cuts, ends)
    if is_last:
        await destination.retrying(partial(_store_role, destination, store, promotion))
    await removal.delete_kept(promotion.topics)
    saved = removal.saved_topics(promotion.topics)
    await store.update(partial(_after, promotion, saved, destination.client.cluster.time.now_ms() if is_last else 0))
    return Promoted(
        promotion.topics, state, saved, _uncut(state, cuts, ends) if promotion.is_forced else [], groups, importing
    )


async def _enter_drill(destination: Destination, site: Site, state: MirrorState) -> None:
    if state.drill is not None and site.role != "drill":
        await store_site(destination.client, replace(site, role="drill"))


async def _includes(store: StateStore, promotion: Promotion, others: set[str]) -> bool:
    """Add topics that the process has created meanwhile to a forced promotion of all. Returns whether there are any."""
    if not others or not promotion.is_forced or promotion.pattern is not None:
        return False
    wider = replace(promotion, topics=tuple(sorted(others.union(promotion.topics))), is_saved=False)
    await store.update(lambda s: replace(s, promotion=wider) if s.promotion and s.promotion.stamp == wider.stamp else s)
    return True


async def _separate_logs(
    destination: Destination,
    state: MirrorState,
    writer: str,
    cuts: Mapping[str, Mapping[int, PartitionCut]],
    ends: Mapping[tuple[str, int], int],
) -> None:
    """Ensure that no leader epoch of the source is used again, nor after a cut an offset of an indexed topic."""
    assert state.promotion is not None
    topics, removal = [destination.topics[name] for name in cuts], Removal(destination, writer, state.promotion.stamp)
    highest = max([state.source_epoch, *(each.leader_epoch for topic in topics for each in topic.partitions)])
    steps = highest // EPOCH_STEP + 1  # it rises with each promotion, so none repeats the offsets of a discarded one
    await destination.raise_epochs(writer, cuts, steps * EPOCH_STEP)
    indexed = (topic.name for topic in topics if is_indexed(topic.configs))
    if targets := {key: each for key, each in destination.partitions(indexed).items() if key[1] in cuts[key[0]]}:
        skipped = {key: ends[key] + steps * SKIPPED_OFFSETS for key in targets}
        skips = (partial(removal.skip_offsets, target, skipped[key]) for key, target in targets.items())
        await bounded_gather(CONCURRENCY, (partial(destination.retrying, skip) for skip in skips))
        await destination.retrying(partial(GroupWriter(destination, writer).skip, ends, skipped))


async def _store_role(destination: Destination, store: StateStore, promotion: Promotion) -> None:
    site, state = await read_site(destination.client), await store.refresh()
    if state.promotion is None or state.promotion.stamp != promotion.stamp:
        return
    if promotion.term > site.term:
        is_forced = promotion.is_forced or state.switch is None  # only a switch has fenced the source
        cut_ms = destination.client.cluster.time.now_ms() if state.cut is None else state.cut.time_ms
        await store_site(destination.client, as_successor(site, promotion.term, cut_ms, is_forced=is_forced))
    elif site.role == "standby" and site.mirror == state.name:
        await store_site(destination.client, replace(site, role="primary", is_provisional=True))


def _uncut(
    state: MirrorState, cuts: Mapping[str, Mapping[int, PartitionCut]], ends: Mapping[tuple[str, int], int]
) -> list[str]:
    deleted = deleted_topics(state)
    uncut = ((name, n) for (name, n), end in ends.items() if n not in cuts[name] or cuts[name][n].end != end)
    return [f"{name}-{number}" for name, number in uncut if name not in deleted]


def _cuts_of(state: MirrorState, topic: TopicMetadata) -> dict[int, PartitionCut]:
    """Return where a forced promotion truncates each partition of a topic. Empty for a planned promotion.

    A partition that was created after the last cut is truncated to offset 0.
    """
    if state.cut is None or state.promotion is None or not state.promotion.is_forced:
        return {}
    known = state.cut.topics.get(topic.name, ())
    cuts = (*known, *[PartitionCut(0, 0)] * (len(topic.partitions) - len(known)))
    return {number: cut for number, cut in enumerate(cuts) if cut is not None}


def _beyond(
    cuts: Mapping[int, PartitionCut],
    name: str,
    targets: Mapping[tuple[str, int], TopicIdPartition],
    logs: Mapping[TopicIdPartition, MirroredLog],
) -> dict[int, PartitionCut]:
    return {number: cut for number, cut in cuts.items() if cut.holes or logs[targets[name, number]].end > cut.end}


async def _cut_back(
    destination: Destination,
    store: StateStore,
    removal: Removal,
    cuts: Mapping[str, Mapping[int, PartitionCut]],
    logs: Mapping[TopicIdPartition, MirroredLog],
) -> None:
    # Read after the fence: an earlier attempt truncates only once it has stored that everything is saved.
    promotion = (await store.refresh()).promotion
    if promotion is not None and not promotion.is_saved:
        for name, partitions in cuts.items():
            await removal.save_beyond(destination.topics[name], partitions, logs)
        saved = replace(promotion, is_saved=True)
        await store.update(lambda state: replace(state, promotion=saved) if state.promotion == promotion else state)
    await destination.refresh()
    await removal.cut_back(cuts, logs)


async def _open(
    destination: Destination,
    state: MirrorState,
    writer: str,
    cuts: Mapping[str, Mapping[int, PartitionCut]],
    ends: Mapping[tuple[str, int], int],
) -> None:
    """Make mirrored topics writable, and store the offset at which each partition forks from the source cluster's."""
    topics = [destination.topics[name] for name in cuts]
    origins = await ancestors_of(destination.client, map(id_of, topics))
    changes = []
    for topic in topics:
        partition_ends = [ends[topic.name, number] for number in range(len(topic.partitions))]
        origin = origins[id_of(topic)]
        final = None if origin is None else _final(origin, state, topic.name, cuts[topic.name], partition_ends)
        changes.append(OriginChange(id_of(topic), writer, "", final))
    if await destination.alter_origins(changes):
        raise OttlaError("another attempt has taken this promotion over.", hint="See: ottla mirror show")
    await destination.refresh()


def _final(
    origin: TopicOrigin, state: MirrorState, name: str, cuts: Mapping[int, PartitionCut], ends: list[int]
) -> TopicOrigin:
    statuses = dict(enumerate(state.topics[name].partitions if name in state.topics else ()))
    forks, epochs = [], []
    for number, end in enumerate(ends):
        known = statuses[number].epochs if number in statuses else ()
        epochs.append(next((epoch for epoch, first in reversed(known) if first < end), NO_EPOCH))
        forks.append(min(end, cuts[number].fork) if number in cuts else end)
    time_ms = state.whole_ms if state.cut is None else state.cut.time_ms
    promotion = state.promotion
    assert promotion is not None
    succession = "failover" if promotion.is_forced else "switch"
    kind = succession if promotion.term else "drill" if state.drill else "promotion"
    descent = origin.descent and Descent(origin.descent.ancestry, kind, promotion.stamp, promotion.term)
    origin = replace(origin, is_planned=not promotion.is_forced, descent=descent)
    return replace(
        origin, forks=tuple(forks), ends=() if forks == ends else tuple(ends), epochs=tuple(epochs), time_ms=time_ms
    )


def _after(promotion: Promotion, saved: list[str], ended_ms: int, state: MirrorState) -> MirrorState:
    if state.promotion is None or state.promotion.stamp != promotion.stamp:
        return state
    names, cut = set(promotion.topics), state.cut
    if cut is not None:
        cut = cut.without(lambda topic, _: topic in names)
        cut = replace(cut, topics={name: each for name, each in cut.topics.items() if name not in names})
    return replace(
        state,
        promotion=None,
        promoted=state.promoted | names,
        topics={name: each for name, each in state.topics.items() if name not in names},
        cut=None if ended_ms else cut,
        saved=tuple(dict.fromkeys((*state.saved, *saved))),
        ended_ms=ended_ms,
        has_schemas=state.has_schemas and not ended_ms,
        notices=() if ended_ms else state.notices,
        problem="",
        rewinds={name: each for name, each in state.rewinds.items() if name not in names},
        # A round that has waited for the lost source must not continue in the role with which it began.
        restarts=state.restarts + bool(ended_ms and state.is_from_ottla),
        switch=None if promotion.term else state.switch,
        is_source_writable=bool(promotion.term) and (promotion.is_forced or state.switch is None),
    )
