"""`ottla mirror run`: the process of a mirror.

The copier runs all the time. Beside it, one loop takes a cut every few seconds, follows the source's topics and
settings, and executes the requests that `ottla mirror` commands leave in the stored state. Decision 38 has the design.
"""

import asyncio
import logging
import math
from collections.abc import Coroutine, Mapping
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from ottla.client.administration.permissions import check_permission
from ottla.client.client import Client
from ottla.client.errors import ConnectFailed, OttlaError
from ottla.common.messages import counted, some_of
from ottla.common.tasks import cancel_and_wait
from ottla.protocol.config_tables import NEWEST_TABLES
from ottla.protocol.mirror_state import Check, Cut, MirrorState, Notice
from ottla.protocol.mirrors import STATE_PREFIX, OriginChange, Truncation
from ottla.raft.metadata.feature_levels import ANCESTRY_LEVEL
from ottla.raft.metadata.image import Security

from . import promotion
from .access import EXPOSED, EXPOSED_REMEDY, AccessFollower, is_exposed
from .copier import Copier, PartitionCopy
from .cuts import CutTaker, SourceView, cut_of, deleted_progress
from .destination import Destination, LogAppend, StateStore, id_of, writer_of
from .groups import GroupWriter, Unwritten
from .implicit_access import GRANT_WARNING
from .ottla_source import OttlaSource, ottla_source
from .pair import Pair, reversed_settings
from .readers import RemainingReaders, active_groups
from .readiness import Readiness
from .roles import RoleFollower
from .schemas import SchemaFollower
from .settings import MirrorSettings
from .source import Key, SourceCluster
from .stored import Outdated, OwnedState, Replaced
from .switch import Switcher
from .topics import MirrorLoop, TopicFollower

log = logging.getLogger("ottla.mirror")

CUT_S = 5.0
SETTINGS_S = 30.0
FORKS_S = 60.0
"""How often the fork offsets in the metadata are advanced to the last cut. Compaction and uploads stop at them."""
REWRITE_S = 3_600.0
"""How often all offsets are committed again, so that those of idle groups do not expire in this cluster."""
QUIET_S, QUIET_S_MIN = 5.0, 1.0
"""A planned promotion needs QUIET_S without writes in the source, of which QUIET_S_MIN must follow its request."""
WATCH_S = 0.25
RETRY_S = 1.0


async def run(client: Client, settings: MirrorSettings) -> None:
    """Run a mirror until it is cancelled. Raises OttlaError if it cannot start, or is replaced by another process."""
    client.cluster.use_cluster_time()
    destination, source = Destination(client), SourceCluster(settings, client.cluster.rng)
    async with AsyncExitStack() as opened:
        opened.callback(source.close)
        await check_permission(client.cluster, "cluster-action", "cluster", "*")
        await destination.refresh()
        ottla = await _connect(source, settings, destination)
        if ottla is not None:
            opened.push_async_callback(ottla.client.close)
        if is_new := STATE_PREFIX + settings.name not in destination.topics:
            # An existing mirror's refusal would be an outage.
            await _check_security(settings, source, ottla, destination)
        await _check_exclusions(settings, source, is_new=is_new)
        if ottla is None:
            await _run_one(settings, source, None, destination)
            return
        pair = Pair(settings, client, ottla.client, partial(_run_reversed, client, ottla.client))
        await _race(
            _run_one(settings, source, ottla, destination), pair.watch(client), pair.watch(ottla.client), pair.reverse()
        )


async def _check_security(
    settings: MirrorSettings, source: SourceCluster, ottla: OttlaSource | None, destination: Destination
) -> None:
    there = None if ottla is None else (await ottla.nodes.read_metadata())[1]
    if await is_exposed(settings, source, (await destination.nodes.read_metadata())[1], there):
        raise OttlaError(f"the mirror does not start. {EXPOSED}", code="OTTLA-INSECURE", hint=EXPOSED_REMEDY)


async def _check_exclusions(settings: MirrorSettings, source: SourceCluster, *, is_new: bool) -> None:
    groups: list[str] = []
    try:
        groups = [each.group_id for each in await source.groups()] if settings.exclude_groups else []
    except OttlaError:
        if is_new:  # an existing mirror must start while a coordinator is down
            raise
    settings.check_exclusions(source.topics, groups, is_new=is_new)


async def _race(*works: Coroutine[Any, Any, None]) -> None:
    """Run endless coroutines until one fails, and raise its error."""
    tasks = [asyncio.create_task(each, name="mirror") for each in works]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        next(task for task in tasks if task.done()).result()
    finally:
        await cancel_and_wait(*tasks)


async def _run_one(
    settings: MirrorSettings,
    source: SourceCluster,
    ottla: OttlaSource | None,
    destination: Destination,
    *,
    is_reversed: bool = False,
) -> None:
    while True:
        with suppress(Outdated):
            await MirrorProcess(settings, source, ottla, destination, is_reversed=is_reversed).run()


async def _run_reversed(source_client: Client, client: Client, settings: MirrorSettings) -> None:
    client.cluster.use_cluster_time()
    with closing(SourceCluster(settings, client.cluster.rng)) as source:
        await source.refresh()
        await (destination := Destination(client)).refresh()
        await _run_one(settings, source, OttlaSource(source_client), destination, is_reversed=True)


async def _connect(source: SourceCluster, settings: MirrorSettings, destination: Destination) -> OttlaSource | None:
    """Connect to the source. Returns its OttlaSource, or None if it is a Kafka cluster.

    An existing mirror waits for an unavailable source. A new one fails at once, since the address may be mistyped.
    """
    logged = ""
    while True:
        try:
            await source.refresh()
            if source.cluster_id == destination.cluster_id:
                hint = "Name the source with --from, and the destination cluster with --servers."
                raise MirrorLoop("the source is this cluster itself.", hint=hint)
            return await ottla_source(source, settings, destination.client.cluster)
        except OttlaError as error:
            if not error.retriable or STATE_PREFIX + settings.name not in destination.topics:
                raise
            if logged != error.code:
                log.warning("Waiting for the source: %s", error)
            logged = error.code
        await asyncio.sleep(RETRY_S)


class MirrorProcess:
    """A running mirror: it copies records in one task, and takes cuts and follows the settings in another."""

    def __init__(
        self,
        settings: MirrorSettings,
        source: SourceCluster,
        ottla: OttlaSource | None,
        destination: Destination,
        *,
        is_reversed: bool = False,
    ) -> None:
        self._is_reversed = is_reversed
        self._settings = settings
        self._source = source
        self._ottla = ottla
        self._destination = destination
        self._clock = destination.clock
        self._stored = stored = OwnedState(destination, settings.name)
        self._copier = Copier(source, destination, settings.name, settings.bytes_per_s, stored.update)
        stored.copies = self._copier.copies
        self._topics = TopicFollower(settings, self._copier, ottla, stored)
        self._cuts = CutTaker(settings, self._copier, ottla)
        self._schemas = SchemaFollower(settings, source, ottla, destination.client, stored)
        self._access = AccessFollower(settings, source, destination, stored)
        self._readers = RemainingReaders(settings, source, destination)
        self._readiness = Readiness(destination.client)
        self._groups = GroupWriter(destination, settings.name)
        self._stages: object = None  # of the roles, when the last round began
        self._roles: RoleFollower | None = None
        self._switcher: Switcher | None = None
        if ottla is not None:
            self._roles = RoleFollower(destination, ottla.client, stored)
            check = partial(reversed_settings, settings, destination.client)
            self._switcher = Switcher(destination, ottla.client, stored, self._roles, self._copy_all, check)
        self._topic_ids: dict[str, str] = {}  # here. The offsets of a topic are deleted with it
        self._unwritten: set[str] = set()  # the groups that must still move back
        self._notices: dict[str, list[Notice]] = {}  # those that this class finds, by their cause
        self._logged: set[Notice] = set()
        self._problem = ""
        self._security: Security | None = None  # of the source, as it was last copied
        self._security_index = -1  # a metadata index of the source at which it was the same
        self._last_s = dict.fromkeys(("settings", "forks", "rewrite"), -math.inf)

    async def run(self) -> None:
        """Become the mirror's owner, which ends any earlier process, and then copy and take cuts until cancelled."""
        await self._take_over()
        await _race(self._copier.run(), self._cycle())

    async def _take_over(self) -> None:
        name, destination, source_id = self._settings.name, self._destination, self._source.cluster_id
        await destination.create_state(name)

        def begin(state: MirrorState) -> MirrorState:
            is_unused = not (state.topics or state.promoted or state.rewinds)
            if state.source_id not in ("", source_id) and not is_unused:
                problem = f"the mirror {name} copies the cluster {state.source_id} at {state.source}, not {source_id}."
                raise OttlaError(problem, hint="Give a mirror of another cluster its own name: --name NAME")
            addresses = ",".join(map(str, self._settings.servers))
            return replace(
                state,
                source_id=source_id,
                source=addresses,
                is_from_ottla=self._ottla is not None,
                is_partial=self._settings.is_partial,
                is_reversed=self._is_reversed,
            )

        state = await self._stored.take_over(begin)
        self._unwritten = set(() if state.cut is None else state.cut.rewound)
        kind = "Kafka" if self._ottla is None else "Ottla"
        verb = "has stopped copying" if state.ended_ms else "copies"
        log.info("The mirror %s %s the %s cluster %s. See: ottla mirror show", name, verb, kind, source_id)

    # --- the loop ----------------------------------------------------------------------------------------------------

    async def _cycle(self) -> None:
        failures = 0
        while True:
            next_s, self._stages = self._clock.monotonic() + CUT_S, self._roles and self._roles.stages
            try:
                await self._round()
                failures = 0
                await self._watch(next_s)
            except Replaced, MirrorLoop:
                raise
            except OttlaError as error:
                failures += 1
                if failures > 1 or not error.retriable:
                    # The attempts in the message of ConnectFailed vary from round to round.
                    if (kind := error.code if isinstance(error, ConnectFailed) else str(error)) != self._problem:
                        log.warning("No cut is taken: %s", error)
                    self._problem = kind
                    await self._report(str(error))
                await asyncio.sleep(min(failures * WATCH_S, RETRY_S) if error.retriable else CUT_S)

    async def _refresh(self) -> MirrorState:
        state = await self._stored.refresh()
        if not state.promoted.isdisjoint(self._topics.copied):
            self._copier.remove(lambda copy: copy.key[0] in state.promoted)
        return state

    async def _watch(self, until_s: float) -> None:
        """Wait until the next cut is due at ``until_s``, a command has left a request, or a role has changed."""
        while (left_s := until_s - self._clock.monotonic()) > 0:
            state = await self._refresh()
            is_asked = state.resync_wanted or state.switch or _is_check_due(state)
            if (
                state.promotion is None
                and state.drill is None
                and (is_asked or self._stages != (self._roles and self._roles.stages))
            ):
                return
            await asyncio.sleep(min(WATCH_S, left_s))

    async def _report(self, problem: str, reason: str = "") -> None:
        """Store the reason why no cut can be taken. Raises Replaced if another process has taken over the mirror."""
        try:
            await self._stored.update(
                lambda state: replace(state, problem=problem, problem_reason=reason, notices=self._all_notices(state))
            )
        except Replaced:
            raise
        except OttlaError as error:
            log.warning("The mirror's state is not stored: %s", error)

    def _is_due(self, what: str, interval_s: float) -> bool:
        return self._clock.monotonic() - self._last_s[what] >= interval_s

    async def _round(self) -> None:
        state = await self._refresh()
        if state.promotion is not None and state.promotion.term and state.switch and not state.promotion.is_forced:
            await promotion.finish(self._destination, StateStore(self._destination, state.name))
        elif state.promotion is not None:
            await self._stored.update()
            await asyncio.sleep(RETRY_S)
            raise OttlaError("a promotion has begun. If it was interrupted, repeat its command.", retriable=True)
        if not await self._follow_roles():
            return
        state = self._stored.state
        request_id = state.check_wanted if _is_check_due(state) else ""
        began_s = self._clock.monotonic()
        if request_id or state.resync_wanted or self._is_due("settings", SETTINGS_S):
            await self._follow_settings()
        await self._readers.follow(self._topics.promoted, is_from_ottla=self._ottla is not None)
        if self._stored.state.ended_ms:
            await self._topics.follow(with_configs=False)
            await self._stored.update(lambda state: replace(state, problem="", notices=self._all_notices(state)))
            return
        await self._register()
        view = await self._cut()
        await self._register()
        if request_id:
            await self._check(request_id, view, began_s)

    async def _follow_roles(self) -> bool:
        """Act on the roles of both clusters, and return whether an ordinary round follows."""
        if self._roles is None or self._switcher is None:
            return True
        if not await self._roles.may_copy():
            return False
        self._topics.is_fenced = self._schemas.is_fenced = self._roles.is_fenced
        if self._stored.state.lacks_holes:
            await self._reopen_holes()
        return not await self._switcher.step()

    async def _register(self) -> None:
        if self._roles is not None and not self._topics.is_in_use:
            await self._roles.register()

    async def _reopen_holes(self) -> None:
        """After a drill, truncate logs to the first transaction that was open at its cut. The source has all of it."""
        await self._destination.refresh()
        cut, here, name = self._stored.state.cut, self._destination.topics, self._settings.name
        truncations = [
            Truncation(id_of(here[topic]), number, each.fork)
            for topic, partitions in ({} if cut is None else cut.topics).items()
            for number, each in enumerate(partitions)
            if each is not None and each.holes and topic in here and writer_of(here[topic]) == name
        ]
        await self._destination.truncate(name, truncations)
        await self._stored.update(partial(replace, lacks_holes=False))

    async def _copy_all(self) -> None:
        await self._follow_settings()
        await self._cut()

    async def _follow_settings(self) -> None:
        """Copy the source's topic configs, schemas, ACLs, quotas, users and group configs."""
        began_s, topics = self._clock.monotonic(), self._topics
        _, here = await self._destination.nodes.read_metadata()
        entries = {each.name: each.value for each in await self._destination.client.admin.broker_config(None)}
        topics.defaults = {name: entries[each] for each, name in NEWEST_TABLES.defaults.items() if each in entries}
        topics.has_store, topics.records_ancestry = bool(here.remote.store_id), here.open_level >= ANCESTRY_LEVEL
        if self._ottla is not None:
            await self._ottla.nodes.refresh()
        await topics.follow(with_configs=True)
        if not self._stored.state.ended_ms:
            await self._schemas.follow(is_due=True)
            there = None if self._ottla is None else (await self._ottla.nodes.read_metadata())[1]
            listed = {each.group_id for each in await self._source.groups()} | set(there.group_configs if there else ())
            if self._ottla is not None:
                await self._access.inherit(await self._ottla.mirrors_of(self._destination.cluster_id))
            await self._stored.refresh()  # raises if a promotion has ended while the source did not respond
            await self._access.follow(here, there, self._followed_groups(listed))
            self._security = None if there is None else there.security
            self._notices["source"] = await self._limits_of_source()
            if self._roles is not None:
                cut = self._stored.state.cut
                groups = listed.union(() if cut is None else cut.groups)  # dormant ones are not listed
                self._notices["own"] = await self._roles.own_state(self._source.topics, groups)
            if self._ottla is not None and there is not None and not there.site.switch:  # a slow node would delay it
                await self._readiness.follow(self._ottla.client, here, there)
        self._last_s["settings"] = began_s

    async def _has_access_changed(self) -> bool:
        """Return whether an Ottla source's users, tokens or ACLs differ from those that were last copied."""
        if self._ottla is None or (index := self._ottla.client.cluster.metadata_index) == self._security_index:
            return False
        if (await self._ottla.nodes.read_metadata())[1].security != self._security:
            return True
        self._security_index = index
        return False

    def _followed_groups(self, groups: set[str]) -> set[str]:
        """Return the groups whose configs are copied. Once a topic is promoted, they must also be in the last cut."""
        state = self._stored.state
        if not state.promoted.isdisjoint(self._destination.topics):
            groups &= set(() if state.cut is None else (*state.cut.groups, *state.cut.queues))
        return groups - self._settings.excluded_groups(groups)

    async def _limits_of_source(self) -> list[Notice]:
        sees_topics, sees_groups = await self._source.may_describe_all()
        notices = []
        if not sees_topics:
            problem = "The mirror's user may describe only some topics of the source. Others are not copied."
            notices.append(Notice(problem, f"Allow Read and DescribeConfigs on the others. {GRANT_WARNING}"))
        elif hidden := await self._source.hidden_topics(self._stored.state.acls):
            problem = f"The source has ACLs for {some_of(hidden)}, which the mirror's user may not describe."
            notices.append(Notice(problem, "These topics are not copied. Allow Read and DescribeConfigs on them."))
        if not sees_groups:
            problem = "The source lists only the groups that the mirror's user may describe. Others stay behind."
            notices.append(Notice(problem, "Allow Describe on the cluster in the source."))
        return notices

    # --- cuts --------------------------------------------------------------------------------------------------------

    async def _cut(self) -> SourceView:
        """Take a cut, store it, and advance group offsets and log start offsets to it. Returns the source's state."""
        while True:
            try:
                view = await self._cuts.read(self._stored.state.cut)
            except OttlaError:
                await self._topics.follow(with_configs=False)  # the source may have lost a topic or a broker
                raise
            if not await self._topics.follow(with_configs=False):  # otherwise the view lacks partitions
                break
        await self._schemas.follow(is_due=False)  # after the ends, so that each record of the cut can be decoded
        if await self._has_access_changed():  # also after the ends, so that a failover revives no earlier removal
            await self._follow_settings()
        reached = await self._cuts.complete(view, self._wait_for_copy)
        self._notices["cut"] = view.notices
        cut = cut_of(view, reached, self._stored.state.cut, self._unwritten)
        is_whole = len(reached) == len(view.starts) and (view.is_exact or self._ottla is None)
        is_whole &= not any(notice.blocks for notice in self._all_notices(self._stored.state))
        epoch = max((max(topic.leader_epochs) for topic in self._source.topics.values()), default=0)

        def store(state: MirrorState) -> MirrorState:
            if _is_overtaken(cut, state):
                raise OttlaError("a promotion has begun.", retriable=True)
            # A topic that is not copied any more keeps all its records at a promotion.
            others = {name: (None,) * len(each.partitions) for name, each in state.topics.items()}
            stored, whole_ms = replace(cut, topics=others | cut.topics), cut.time_ms if is_whole else state.whole_ms
            state = replace(state, cut=stored, whole_ms=whole_ms, source_epoch=max(epoch, state.source_epoch))
            return replace(state, problem="", notices=self._all_notices(state))

        # First, since only the stored cut shows what the source had.
        await self._groups.delete(deleted_progress(view, self._stored.state.cut))
        await self._stored.update(store)
        self._unwritten, was_failing, self._problem = set(cut.rewound), self._problem, ""
        if was_failing:
            log.info("A cut is complete.")
        await self._apply(cut, view)
        return view

    async def _wait_for_copy(self, problem: str, reason: str) -> None:
        """The periodic callback while a cut waits for the copier: report ``problem``, and keep settings in sync."""
        self._problem = problem
        await self._report(problem, reason)
        if self._stored.state.promotion is not None or self._stored.state.ended_ms:
            raise OttlaError("a promotion has begun.", retriable=True)
        if (switch := self._stored.state.switch) is not None and switch.is_cancelled:
            raise promotion.NotReady("the switch was cancelled.")
        if self._stored.state.resync_wanted or self._is_due("settings", SETTINGS_S):
            await self._follow_settings()

    async def _apply(self, cut: Cut, view: SourceView) -> None:
        topic_ids = {copy.key[0]: copy.target.topic_id for copy in view.starts}
        is_recreated = any(self._topic_ids.get(name, each) != each for name, each in topic_ids.items())
        self._topic_ids |= topic_ids
        if is_recreated or self._is_due("rewrite", REWRITE_S):
            self._groups = GroupWriter(self._destination, self._settings.name)
            self._last_s["rewrite"] = self._clock.monotonic()
        copies = {copy.key: copy for copy in view.starts if not copy.is_removed}
        ends = {key: copy.end for key, copy in copies.items() if not copy.is_stopped}
        if (unwritten := await self._destination.retrying(partial(self._write_groups, cut, ends))) is None:
            raise OttlaError("a promotion has begun.", retriable=True)
        self._unwritten = set()
        self._notices["groups"] = _notices_of(unwritten)
        starts = {copy: each.start for copy in copies.values() if (each := cut.topics[copy.key[0]][copy.key[1]])}
        await self._trim({copy: start for copy, start in starts.items() if start > copy.start})
        if self._is_due("forks", FORKS_S):
            await self._store_forks(cut)
            self._last_s["forks"] = self._clock.monotonic()

    async def _write_groups(self, cut: Cut, ends: Mapping[Key, int]) -> Unwritten | None:
        """Commit the cut's group offsets. Returns the groups that failed, or None if a promotion fenced the commit."""
        try:
            return await self._groups.follow(cut, ends, self._unwritten)
        except OttlaError:
            if _is_overtaken(cut, await self._refresh()):
                return None
            raise

    async def _trim(self, starts: Mapping[PartitionCopy, int]) -> None:
        appends = (LogAppend(copy.target, None, start) for copy, start in starts.items())
        results = await self._destination.append(self._settings.name, appends)
        for copy in starts:
            if not results[copy.target].error:  # otherwise the next cut tries again
                copy.start = results[copy.target].start

    async def _store_forks(self, cut: Cut) -> None:
        writer, copied, changes = self._settings.name, self._topics.copied, {}
        for name, origin in copied.items():
            cuts = enumerate(cut.topics.get(name, ()))
            forks = tuple(origin.fork(number) if each is None else each.fork for number, each in cuts)
            if forks and forks != origin.forks:
                changes[name] = replace(origin, forks=forks)
        targets = {name: self._copier.copies[name, 0].target.topic_id for name in changes}
        wanted = (OriginChange(targets[name], writer, writer, origin) for name, origin in changes.items())
        refused = await self._destination.alter_origins(wanted)
        copied.update({name: origin for name, origin in changes.items() if targets[name] not in refused})

    def _all_notices(self, state: MirrorState) -> tuple[Notice, ...]:
        notices = [*self._topics.notices, *self._readers.notices]
        if not state.ended_ms:
            notices += (*self._schemas.notices, *self._schemas.mode_notices)
            notices += (*self._access.notices, *self._readiness.notices)
            notices += (notice for some in self._notices.values() for notice in some)
        for notice in notices:
            if notice not in self._logged:
                log.warning("%s %s", notice.problem, notice.remedy)
        self._logged = set(notices)
        return tuple(notices)

    # --- the check before a planned promotion ------------------------------------------------------------------------

    async def _check(self, request_id: str, first: SourceView, began_s: float) -> None:
        """Before a promotion, take a second cut, and store which topics and groups of the source are still in use."""
        grown_s = self._copier.grown_s
        quiet_since_s = max(self._copier.added_s, min(max(grown_s.values(), default=-math.inf), began_s))
        await asyncio.sleep(max(QUIET_S_MIN, quiet_since_s + QUIET_S - self._clock.monotonic()))
        last = await self._cut()
        written = {copy.key[0] for copy, end in last.ends.items() if first.ends.get(copy) != end}
        written.update(name for name, at_s in grown_s.items() if at_s > began_s)
        active = await active_groups(self._source, first, last)
        check = Check(request_id, tuple(sorted(written)), active)
        await self._stored.update(lambda state: replace(state, check=check, notices=self._all_notices(state)))
        log.info("Checked the source for a promotion: %s in use.", counted(len(active), "group"))


def _is_overtaken(cut: Cut, state: MirrorState) -> bool:
    return state.promotion is not None or bool(state.ended_ms) or not state.promoted.isdisjoint(cut.topics)


def _is_check_due(state: MirrorState) -> bool:
    return bool(state.check_wanted) and (state.check is None or state.check.request_id != state.check_wanted)


def _notices_of(unwritten: Unwritten) -> list[Notice]:
    notices = [
        Notice(f"The group {group} is not copied: {reason}", "Leave it out with exclude_groups.", blocks=True)
        for group, reason in sorted(unwritten.refused.items())
    ]
    for group, topics in sorted(unwritten.behind.items()):
        problem = f"The group {group} is further in {some_of(topics)} in the source, but has members here."
        notices.append(
            Notice(problem, "Stop them for a moment, so that it gets these offsets.", blocks=True, topics=tuple(topics))
        )
    if others := sorted(set(unwritten.with_members) - unwritten.behind.keys()):
        problem = f"These groups have members here, and keep their own offsets: {some_of(others)}."
        notices.append(Notice(problem, "If they have members in the source too, both get the same records."))
    return notices
