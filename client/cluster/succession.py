"""Decides which cluster of a lineage a client uses, and moves it to the successor after a switch or a failover.

A new client chooses the primary with the highest term among its own addresses. While that has a standby, the client
polls its role, and probes its other addresses. Once a related primary with a higher term responds, there or at the
addresses that the old primary names, the client *moves*:

1. Over the probe's connection, it reads the metadata and the origins of all cached topics.
2. In one step of the event loop, it closes all connections, replaces the cached metadata, and calls its listeners.
   These translate topic ids and positions, and discard producer ids, leader epochs, memberships and locks.

A client that has never known its cluster as the primary moves only to a primary at its own addresses.

Invariants: The term never falls. No client moves to a drill or a provisional primary. If a connection may lead to
another cluster, that is checked before its first request. A cluster without a standby costs no background request.
"""

import asyncio
import math
import weakref
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

from ottla.common.clock import Clock
from ottla.common.reasons import Reason
from ottla.common.tasks import wait_at_most
from ottla.log.model import TopicId
from ottla.protocol.addresses import Address
from ottla.protocol.ancestry import Ancestry, Timeline
from ottla.protocol.metadata import MetadataRequest, MetadataResponse, TopicMetadata
from ottla.protocol.mirrors import ancestry_of
from ottla.protocol.sites import NO_SITE

from ..errors import ConfigError, ConnectAttempt, ConnectFailed, OttlaError
from .connect_options import parse_servers
from .connection import Connection, ConnectionLost, ConnectionPool, LoginRefused, log
from .moves import Move, MovedTopic, SiteListener
from .site_probes import SiteProbes, SuccessorTopics, addresses_of, ask, is_primary, lineage_of, preference
from .tasks import TaskSupervisor

POLL_S, PROBE_S = 1.0, 5.0
"""How often a client asks for its cluster's role, and for the clusters at its other addresses."""
FENCED_S = 0.25
"""The interval of both while the cluster is fenced."""
REFUSED_S = 10.0
"""The pause after a refused login, since nodes throttle hosts whose logins fail."""
STRANDED_S = 60.0
"""If only some addresses lead to a cluster that the client cannot use, it waits this long for its own."""
WARNING_S = 10.0
NOT_PRIMARY = "OTTLA-NOT-PRIMARY"
_CONFIRM = "If that one has taken over, run there: ottla mirror failover"
_DISTRUST = Reason.UNTRUSTED_CA, Reason.WRONG_HOST_NAME, Reason.TLS_REQUIRED, Reason.TLS_UNAVAILABLE
_FENCES = Reason.SWITCHING, Reason.NOT_PRIMARY


class ClusterReplaced(ConnectFailed):
    """The client's cluster is gone, and its addresses lead to one that it cannot use, for example after a restore."""

    retriable = False


class OtherCluster(ConnectionLost):
    """The node belongs to another cluster."""


class CachedCluster(Protocol):
    """The part of ``Cluster`` that Succession uses."""

    clock: Clock
    follows: bool
    latest: MetadataResponse | None
    never_created: frozenset[str]

    @property
    def known_topics(self) -> Mapping[str, TopicMetadata]: ...

    async def refresh_brokers(self) -> None: ...

    def replace_metadata(self, responses: Sequence[MetadataResponse]) -> None: ...

    def forget_deleted_topics(self) -> None: ...


class Succession:
    """The role of a client's cluster. ``servers`` are the client's own addresses, and ``pool`` has its connections."""

    def __init__(
        self, cluster: CachedCluster, servers: tuple[Address, ...], pool: ConnectionPool, *, is_of_node: bool
    ) -> None:
        self.site = NO_SITE
        self.moves = 0  # state of a cluster is valid while this is unchanged
        self.last_move: Move | None = None
        self.failovers = 0  # the moves that were not lossless
        self.others: dict[Address, MetadataResponse] = {}  # the addresses that last led to another cluster
        self.servers = servers  # for further clients of this program; it includes the successor's addresses
        self._cluster = cluster
        self._own_servers = servers
        self._pool = pool
        self._is_of_node = is_of_node
        self._lineage = ""
        self._term = 0  # of the history that the client's offsets belong to
        self._knows_primary = False  # whether the cluster was the primary in that term
        self._probes = SiteProbes(pool.sibling)
        self._problems: dict[Address, ConnectionLost] = {}  # of the last probes
        self._logged: set[str] = set()
        self._unreachable_s = self._deposed_s = math.inf  # since when
        self._listeners: weakref.WeakKeyDictionary[SiteListener, None] = weakref.WeakKeyDictionary()
        self._tasks = TaskSupervisor(lambda: None)
        self._changed = asyncio.Event()  # replaced at each change
        self._is_closed = False

    # --- for producers, consumers and workers -------------------------------------------------------------------------

    def listen(self, listener: SiteListener) -> None:
        """Call a listener at each change, for as long as it exists."""
        self._listeners[listener] = None

    async def until_moved(self, moves: int) -> None:
        """Wait until the client has moved more than ``moves`` times."""
        while self.moves <= moves:
            await self._changed.wait()

    async def until_switched(self) -> None:
        """Wait while ``is_switching``. Raises ClusterReplaced if the successor refuses this client."""
        while self.is_switching:
            self.check_successor()
            await wait_at_most(POLL_S, self._changed.wait())

    @property
    def is_switching(self) -> bool:
        """Whether the client expects to move, so that it should begin no work at its cluster."""
        site = self.site
        if site.role == "standby" and not site.is_paired:  # it admits groups, but this program is meant for a primary
            return self._cluster.follows and any(str(each) in site.peer_servers for each in self._own_servers)
        return (not site.admits_work or site.term > self._term) and self._may_move()

    def refusal(self, error: OttlaError) -> OttlaError | None:
        """Note a node's retriable error. Returns a final error if it names a new primary that is not followed."""
        if error.reason not in _FENCES:
            return None
        self._watch()  # the client may not know yet that the cluster has a standby
        if error.reason is Reason.SWITCHING or self._may_move() or not (self._cluster.follows or self._is_of_node):
            return None
        message = f"{error.args[0].rstrip('.')}."
        return OttlaError(message, code=NOT_PRIMARY, hint="Connect to the primary.", info=error.info)

    def outlasts(self, error: OttlaError) -> bool:
        """Whether a node's error is that of a fence, which ends for this client when it moves."""
        return error.reason in _FENCES and self._may_move()

    def known_refusal(self) -> OttlaError | None:
        """Return the final error of a write by the cached role, which the caller has just refreshed."""
        return (
            self.refusal(OttlaError(self.site.refusal, info=self.site.refusal_info))
            if self.site.has_successor
            else None
        )

    def _may_move(self) -> bool:
        if not self._cluster.follows:
            return False
        is_copy = self.site.role in ("standby", "deposed")
        return self._knows_primary or (is_copy and any(map(self._is_candidate, self.others.values())))

    # --- which cluster responds ---------------------------------------------------------------------------------------

    async def choose(self, found: dict[Address, MetadataResponse]) -> None:
        """Attach a new client to the best cluster at its addresses, if any. ``found`` has the responses so far.

        Raises ConfigError if a pinned client has several, and ConnectFailed if only its primary's drill responds.
        """
        first = next(iter(found), None)
        await self._probes.survey(self._own_servers, found)
        if self._cluster.latest is not None or not found:
            return
        self._probes.disconnect()
        address = max(found, key=lambda each: preference(found[each]))
        best = found[address]
        others = {at: each for at, each in found.items() if each.cluster_id not in ("", best.cluster_id)}
        for at, other in others.items():
            if not self._cluster.follows or lineage_of(other) != lineage_of(best):
                raise ConfigError(
                    f"the addresses lead to two clusters: {address} to the {best.site.role} {best.cluster_id}, and "
                    f"{at} to the {other.site.role} {other.cluster_id}.",
                    hint="Give only the addresses of the one that you mean.",
                )
            if other.site.is_provisional:
                self._warn("provisional", f"The client uses {address}, not the provisional primary. {_CONFIRM}")
        names_peer = any(str(each) in best.site.peer_servers and each not in found for each in self._own_servers)
        if names_peer and best.site.role == "drill":
            raise ConnectFailed([(str(address), "it is in a drill, and its primary does not respond")])
        if names_peer and not self._cluster.follows and not is_primary(best.site):
            raise ConfigError(
                f"the addresses are those of two clusters, and {address} leads to the {best.site.role}.",
                hint="Give only the addresses of the one that you mean.",
            )
        self.others = others
        if others or address != first:
            self._pool.reset(None if address == first else self._probes.pool(address))
        self._cluster.replace_metadata([best])

    async def verify(self, address: Address, connection: Connection) -> None:
        """Raise ConnectionLost if a new connection leads to another cluster."""
        latest = self._cluster.latest
        if latest is None or self._is_of_node:
            return
        if self.site != NO_SITE or address in self.others or address not in addresses_of(latest):
            self.check(address, await ask(connection, MetadataRequest(()), MetadataResponse))

    def check(self, address: Address, response: MetadataResponse) -> None:
        """Raise OtherCluster if a response is not from the client's cluster. Its ids would mean nothing there."""
        if self._is_own(response):
            self.others.pop(address, None)
            return
        self.others[address] = response
        if self._is_candidate(response):
            self._watch()
            self._begin_probe(address)
        elif lineage_of(response) != self._lineage:
            self._warn(response.cluster_id, self._describe(address))
        raise OtherCluster(self._describe(address))

    def _is_own(self, response: MetadataResponse) -> bool:
        latest, site = self._cluster.latest, response.site
        if latest is None or not latest.cluster_id or not response.cluster_id:
            return True
        is_left = self._cluster.follows and self._knows_primary and site.term > self._term
        is_drill = (site.role == "drill" or site.is_provisional) and lineage_of(response) == self._lineage
        return response.cluster_id == latest.cluster_id and not (is_left and is_drill)

    def _is_candidate(self, other: MetadataResponse) -> bool:
        """Whether the client would move to this cluster once it is the primary of a later term."""
        is_drill = any(site.role == "drill" or site.is_provisional for site in (self.site, other.site))
        return self._cluster.follows and lineage_of(other) == self._lineage and not is_drill

    def _is_successor(self, other: MetadataResponse) -> bool:
        if not self._is_candidate(other) or not is_primary(other.site) or other.site.term < self.site.term:
            return False
        return other.site.term > self._term if self._knows_primary else not self._is_own(other)

    def _describe(self, address: Address) -> str:
        other = self.others[address]
        what, advice = other.cluster_id, " If it replaces the one that this program used, start the program again."
        if lineage_of(other) == self._lineage:
            what += f", {'provisional ' * other.site.is_provisional}{other.site.role} in term {other.site.term}"
            if self._cluster.follows:
                advice = " Running programs move there only after ottla mirror switch or ottla mirror failover."
        return f"{address}: another cluster answers there ({what}).{advice}"

    def is_elsewhere(self, address: Address) -> bool:
        """Whether an address leads to another site, and is left to the probes."""
        return address in self.others and address in self._own_servers and self._is_candidate(self.others[address])

    def may_be_elsewhere(self, address: Address) -> bool:
        """Whether an address may lead to another site, whose refusal of a login says nothing about the own one."""
        latest = self._cluster.latest
        is_fresh = self._cluster.clock.monotonic() - self._unreachable_s < STRANDED_S
        return self.site != NO_SITE and latest is not None and address not in addresses_of(latest) and is_fresh

    def unreachable(self, attempts: list[ConnectAttempt]) -> ConnectFailed:
        """Note that no node has responded, and return the error. It is ClusterReplaced if waiting will not help."""
        now_s, latest = self._cluster.clock.monotonic(), self._cluster.latest
        self._unreachable_s = min(self._unreachable_s, now_s)
        attempts = list((dict(attempts) | {str(each): self._describe(each) for each in self.others}).items())
        unusable = {address for address, other in self.others.items() if not self._is_candidate(other)}
        if latest is None or not unusable:
            return ConnectFailed(attempts)
        is_late = now_s - self._unreachable_s >= STRANDED_S and not unusable.isdisjoint(self._own_servers)
        is_final = is_late or any(each and unusable.issuperset(each) for each in (self.servers, addresses_of(latest)))
        return ClusterReplaced(attempts) if is_final else ConnectFailed(attempts)

    def check_successor(self) -> None:
        """Raise ClusterReplaced if the cluster has a successor that refuses the login, or that is not trusted."""
        if self._cluster.clock.monotonic() - self._deposed_s < 2 * REFUSED_S or not self._may_move():
            return
        for address, problem in self._problems.items():
            if _is_refusal(problem):
                error = ClusterReplaced([(str(address), f"{problem.args[0]} At the old address, {self.site.refusal}")])
                if isinstance(problem, LoginRefused):
                    error.hint = "Start the program with a login that is valid at the new primary."
                raise error

    # --- watching -----------------------------------------------------------------------------------------------------

    def note(self, latest: MetadataResponse) -> None:
        """Note the newest metadata of the client's cluster."""
        before, site, self._unreachable_s = self.site, latest.site, math.inf
        is_left = self._knows_primary and self._lineage == lineage_of(latest) and site.term > self._term
        self.site, self._lineage = site, lineage_of(latest)
        if not (is_left and self._cluster.follows):
            self._knows_primary = is_primary(site)
            self._term = site.term - (site.role == "deposed")
        self._deposed_s = min(self._deposed_s, self._cluster.clock.monotonic()) if site.has_successor else math.inf
        if self._needs_watch():
            self._watch()
        if site.stage != before.stage:
            self._notify(None)

    def _notify(self, move: Move | None) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
        for listener in list(self._listeners):
            listener.site_changed(move)

    def _needs_watch(self) -> bool:
        site = self.site
        has_peer = bool(site.standbys) or site.role in ("standby", "deposed") or self.is_switching
        return self._cluster.follows and (has_peer or any(map(self._is_candidate, self.others.values())))

    def _watch(self) -> None:
        if self._cluster.follows and not self._is_closed:
            self._tasks.start_once("poll-site", self._poll)
            self._tasks.start_once("search-successor", self._search)

    def _is_urgent(self) -> bool:
        is_recent = self._cluster.clock.monotonic() - self._deposed_s < STRANDED_S
        return self.is_switching and self.site.is_fenced and is_recent

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(FENCED_S if self._is_urgent() or self.site == NO_SITE else POLL_S)
            with suppress(OttlaError):  # the program's own requests report an outage
                await self._cluster.refresh_brokers()
            if not self._needs_watch():
                return

    async def _search(self) -> None:
        clock = self._cluster.clock
        probed_s, seen = clock.monotonic(), self._cluster.latest
        while self._needs_watch():
            await wait_at_most(FENCED_S if self._is_urgent() else 1.5 * POLL_S, self._changed.wait())
            is_silent, seen = seen is self._cluster.latest and not self.is_switching, self._cluster.latest
            if is_silent or self.is_switching or clock.monotonic() - probed_s >= PROBE_S:
                probed_s = clock.monotonic()
                for address in self._to_probe(is_silent=is_silent):
                    self._begin_probe(address)
            if self.is_switching and clock.monotonic() - self._deposed_s > WARNING_S:
                problems = " ".join(str(each.args[0]) for each in self._problems.values())
                self._warn("waiting", f"The client waits for the new primary: {self.site.refusal}. {problems}")

    def _to_probe(self, *, is_silent: bool) -> list[Address]:
        assert self._cluster.latest is not None
        brokers, site = addresses_of(self._cluster.latest), self.site
        if is_primary(site) and site.term > self._term:  # the client has missed the terms of the other site
            return brokers
        addresses = [each for each in self._own_servers if is_silent or each not in brokers or each in self.others]
        if self._knows_primary and site.peer_servers and (is_silent or site.has_successor):
            with suppress(ConfigError):
                addresses += parse_servers(site.peer_servers)
        return addresses

    def _begin_probe(self, address: Address) -> None:
        if not self._is_closed:
            self._tasks.start_once(f"probe-{address}", partial(self._probe, address))

    async def _probe(self, address: Address) -> None:
        try:
            found = await self._probes.identify(address)
            self._problems.pop(address, None)
            with suppress(OtherCluster):
                self.check(address, found)
            while self._is_successor(found):
                names = frozenset(self._cluster.known_topics)
                topics = await self._probes.topics(address, names)
                found = topics.responses[0]
                if self._is_successor(found) and names.issuperset(self._cluster.known_topics):
                    self._move(address, topics)
            if self._is_own(found) or not self._is_candidate(found):
                self._probes.pool(address).reset()  # the name may lead elsewhere next time
        except ConnectionLost as problem:
            self.others.pop(address, None)
            self._problems[address] = problem
            if _is_refusal(problem):
                self._warn(str(address), f"This program could not follow a switch to {address}: {problem}")
                await asyncio.sleep(REFUSED_S)

    def _warn(self, subject: str, message: str) -> None:
        if subject not in self._logged:
            self._logged.add(subject)
            log.warning("%s", message)

    # --- moving -------------------------------------------------------------------------------------------------------

    def _move(self, address: Address, topics: SuccessorTopics) -> None:
        new, old = topics.responses[0], self._cluster.latest
        assert old is not None
        move = self.last_move = self._plan(topics)
        leads_there = {address, *addresses_of(new)}
        leads_there.update(at for at, other in self.others.items() if other.cluster_id == new.cluster_id)
        log.warning(
            "The client moves to the primary of term %d, %s at %s.%s%s",
            *(new.site.term, new.cluster_id, address),
            "" if move.is_lossless else " The failover may have lost the last records and commits.",
            " Add it to this program's servers before a restart." if leads_there.isdisjoint(self._own_servers) else "",
        )
        self.moves += 1
        self.failovers += not move.is_lossless
        self.servers = tuple(dict.fromkeys([*self._own_servers, address]))
        self.site, self._term, self._knows_primary = new.site, new.site.term, True
        self.others = {each: old for each in addresses_of(old) if each not in leads_there and each in self.servers}
        self._problems.clear()
        self._logged.clear()
        self._pool.reset(self._probes.pool(address))
        self._probes.disconnect()
        self._protect_lost_topics(topics)
        self._cluster.replace_metadata(topics.responses)
        self._notify(move)
        self._cluster.forget_deleted_topics()

    def _protect_lost_topics(self, topics: SuccessorTopics) -> None:
        """Keep producers from creating a topic that the successor lacks, if it would get other configs."""
        present = {each.name for response in topics.responses for each in response.topics if each.topic_id is not None}
        configured = {name for name, old in self._cluster.known_topics.items() if old.configs}
        self._cluster.never_created |= configured - present

    def _plan(self, topics: SuccessorTopics) -> Move:
        site, moved = topics.responses[0].site, dict[TopicId, MovedTopic]()
        for topic in (each for response in topics.responses for each in response.topics):
            old = self._cluster.known_topics.get(topic.name)
            if old is None or old.topic_id is None or topic.topic_id is None:
                continue
            origin = topics.origins[topic.topic_id]
            later = self._timelines_since(old.topic_id, ancestry_of(topic.topic_id, origin), site.term)
            is_copy = bool(later) or (origin is not None and origin.topic_id == old.topic_id)
            if is_copy or topic.topic_id == old.topic_id or site.term == self._term:
                moved[old.topic_id] = MovedTopic(topic.name, topic.topic_id, later)
        return Move(site.failover_term <= self._term, moved)

    def _timelines_since(self, topic_id: TopicId, ancestry: Ancestry, term: int) -> tuple[Timeline, ...]:
        """Return the timelines that the terms since the client's have begun, if they continue its topic."""
        timelines = ancestry.timelines
        count = 1 if term == self._term + 1 else sum(each.term > self._term for each in timelines)
        return timelines[-count:] if 0 < count < len(timelines) and timelines[-count - 1].topic_id == topic_id else ()

    async def close(self) -> None:
        self._is_closed = True
        try:
            await self._tasks.close()
        finally:
            await self._probes.close()


def _is_refusal(problem: ConnectionLost) -> bool:
    return isinstance(problem, LoginRefused) or problem.reason in _DISTRUST
