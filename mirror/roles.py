"""The roles of the two clusters of a mirror from Ottla, and what they allow its process to do.

| role of the cluster   | event                                            | new role                   |
|-----------------------|--------------------------------------------------|----------------------------|
| primary               | it copies all topics of another primary          | standby, in that term      |
| standby               | switch or failover                               | primary, in the next term  |
| standby               | drill, and its end                               | drill, and standby again   |
| standby               | promote                                          | provisional primary        |
| provisional primary   | failover, or its source becomes its standby      | primary, in the next term  |
| primary               | switch, or the process finds a higher term       | deposed, in that term      |
| deposed               | it is rewound, and has a cut of its successor    | standby                    |

Each change is a compare-and-set in one cluster's metadata. A writer reads the Site first and the mirror's state second,
so one that was paused cannot apply a decision that a command has overtaken.

Invariant: no mirror truncates a cluster that a switch or a failover has made the primary. The controller enforces this.
"""

import logging
from collections.abc import Container

from msgspec.structs import replace

from ottla.backup.restored_settings import send_change
from ottla.client.client import Client
from ottla.client.errors import OttlaError
from ottla.client.reports.mirrors import mirror_names, read_state
from ottla.common.messages import some_of
from ottla.protocol.addresses import Address
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.metadata import MetadataResponse
from ottla.protocol.mirror_state import MirrorState, Notice
from ottla.protocol.sites import (
    NO_SITE,
    SERVERS_MAX,
    STANDBYS_MAX,
    AlterSiteRequest,
    DescribeSiteRequest,
    Site,
    SiteDescribed,
    Standby,
)

from .destination import Destination, writer_of
from .removal import is_saved
from .source import READING_PROTOCOLS
from .stored import OwnedState
from .transactions import abort_transactions, has_transactions

log = logging.getLogger("ottla.mirror")

STANDBY_MS = 60_000
"""The primary is told of its standby's progress in steps of this size."""


def cached(client: Client) -> MetadataResponse:
    """Return the last metadata that a connected client has seen."""
    assert client.cluster.latest is not None
    return client.cluster.latest


async def read_site(client: Client) -> Site:
    """Return a cluster's newest Site. Raises OttlaError."""
    return (await send_change(client, DescribeSiteRequest(), SiteDescribed)).site


async def store_site(client: Client, changed: Site) -> Site:
    """Store a changed copy of a cluster's Site. Raises a retriable OttlaError if the original is outdated."""
    wanted = replace(changed, version=changed.version + 1)
    stored = await send_change(client, AlterSiteRequest(wanted), SiteDescribed)
    client.cluster.saw_index(stored.metadata_index)
    if stored.site != wanted:
        raise OttlaError("another command or process has changed the cluster's role meanwhile.", retriable=True)
    return wanted


async def state_of_mirror(client: Client, source_id: str, name: str) -> MirrorState:
    """Return the state of a cluster's mirror of all of another one, or an empty one with a free name like ``name``."""
    names = await mirror_names(client, current=True)
    for state in [(await read_state(client, each)).state for each in names]:
        if state.source_id in ("", source_id) and not state.is_partial:
            return state
    return MirrorState(f"{name[:90]}-{source_id[:8]}" if name in names else name)


def servers_of(cluster: MetadataResponse) -> tuple[str, ...]:
    """Return the HTTP addresses at which programs of any network may reach a cluster."""
    addresses = (it for each in cluster.brokers for it in (each.http_external, each.internal_address) if it)
    return tuple(dict.fromkeys(str(Address(*each)) for each in addresses))[:SERVERS_MAX]


def deposed_by(site: Site, successor: MetadataResponse, term: int) -> Site:
    """Return the Site of a primary whose successor has ``term``, or is about to get it."""
    return Site(
        site.version,
        "deposed",
        term,
        successor.site.lineage,
        successor.site.failover_term,
        successor.cluster_id,
        servers_of(successor),
        site.mirror if site.peer_id == successor.cluster_id else "",
        is_paired=True,
    )


def as_successor(site: Site, term: int, cut_ms: int, *, is_forced: bool) -> Site:
    """Return the Site of a cluster that has replaced its peer as the primary."""
    return replace(
        site,
        role="primary",
        term=term,
        failover_term=term if is_forced else site.failover_term,
        is_provisional=False,
        is_paired=True,
        standbys=(Standby(site.peer_id, cut_ms),),
    )


def as_standby(site: Site, state: MirrorState, primary: Site) -> Site:
    """Return the Site of a cluster whose mirror, with this state, copies all of a primary."""
    return Site(
        site.version,
        "standby",
        primary.term,
        primary.lineage or state.source_id,
        primary.failover_term,
        state.source_id,
        site.peer_servers,
        state.name,
        is_paired=site.is_paired,
    )


class RoleFollower:
    """Keeps the roles of both clusters in step with a running mirror. Methods raise OttlaError."""

    def __init__(self, destination: Destination, source: Client, stored: OwnedState) -> None:
        self.here = NO_SITE  # these two are as ``may_copy`` found them
        self.there = NO_SITE
        self._destination = destination
        self._source = source
        self._stored = stored

    @property
    def stages(self) -> object:
        """A value that changes when a client sees a new role in either cluster."""
        return cached(self._destination.client).site.stage, cached(self._source).site.stage

    @property
    def is_fenced(self) -> bool:
        """Whether this cluster has no programs of its own, so that it follows the source without a command."""
        here = self.here
        return here.has_successor and here.peer_id == self._stored.state.source_id

    @property
    def granted_term(self) -> int:
        """The term that a switch has granted this cluster by deposing the source, if it has yet to begin. Or 0."""
        here, there = self.here, self.there
        is_granted = there.role == "deposed" and there.peer_id == self._destination.cluster_id
        return there.term if is_granted and there.term > here.term else 0

    async def may_copy(self) -> bool:
        """Read both roles, and return whether the mirror has work. Raises OttlaError while it must wait."""
        self.here = await read_site(self._destination.client)
        here, state = self.here, await self._stored.refresh()
        if state.drill is not None or (here.is_successor and here.peer_id == state.source_id):
            await self._stored.update(self._idle)
            return False
        self.there = await read_site(self._source)
        there = self.there
        if state.source_site != self.there:
            await self._stored.update(lambda state: replace(state, source_site=self.there))
        await self._check_direction(here, there, state)
        if here.role == "deposed" and self.is_fenced:
            await self._prepare_rewinds()
        return True

    async def _check_direction(self, here: Site, there: Site, state: MirrorState) -> None:
        """Refuse a resync from a source that is not the primary, and raise if nothing may be copied from it."""
        is_ours = there.peer_id == self._destination.cluster_id
        is_behind = there.role != "primary" or there.term < here.term
        if (is_ours or here.peer_id == state.source_id) and is_behind and state.promoted & {*state.resync_wanted}:
            reason = f"this cluster is the primary of term {here.term}, and the source is its {there.role}"
            await self._stored.update(lambda state: replace(state, resync_wanted=(), refusal=reason))
        if is_ours and (there.role == "drill" or (here.role == "deposed" and is_behind)):
            raise OttlaError(f"the source is not the primary: its role is {there.role}.", retriable=True)

    async def _prepare_rewinds(self) -> None:
        """Reset a deposed cluster's old mirror, and end its transactions, so that only committed records are saved."""
        if self._stored.state.ended_ms or self._stored.state.promoted:
            await self._stored.update(self._resumed)
            await self._stored.refresh()  # raises Outdated
        for name in await abort_transactions(self._destination.client):
            log.warning("Aborted the open transaction of %s in the deposed cluster.", name)
        if await has_transactions(self._destination.client):
            raise OttlaError("a transaction of this cluster is still ending.", retriable=True)

    def _idle(self, state: MirrorState) -> MirrorState:
        here, there = self.here, cached(self._source).site
        if state.promotion is not None or not here.is_successor:
            return state
        return replace(
            state,
            problem="",
            notices=(),
            resync_wanted=(),
            switch=None,
            ended_ms=state.ended_ms or self._destination.clock.now_ms(),
            is_source_writable=there.role == "primary" and (there.term < here.term or not there.is_provisional),
            source_site=state.source_site and there,
        )

    def _resumed(self, state: MirrorState) -> MirrorState:
        return replace(
            state,
            promoted=frozenset(),
            ended_ms=0,
            whole_ms=self._destination.clock.now_ms(),
            is_source_writable=False,
            restarts=state.restarts + 1,
        )

    async def register(self) -> None:
        """Make this cluster the standby of a primary that it copies as a whole, and tell that one its progress."""
        here, there, state = self.here, self.there, self._stored.state
        if there.role != "primary" or not self._is_whole_copy(here, state):
            return
        if not there.switch and (told := self._told(there)) != there:
            there = self.there = await store_site(self._source, told)
        wanted = replace(as_standby(here, state, there), peer_servers=servers_of(cached(self._source)))
        if wanted != here and (here.role != "deposed" or state.cut is not None):
            self.here = await store_site(self._destination.client, wanted)
            log.info("This is the standby cluster of %s in term %d.", wanted.peer, wanted.term)

    def _is_whole_copy(self, here: Site, state: MirrorState) -> bool:
        """Whether this cluster copies all of the source, and has no role towards a third one."""
        if state.is_partial or state.promoted or state.ended_ms or state.promotion or here.is_successor:
            return False
        others = replace(here, standbys=tuple(each for each in here.standbys if each.cluster_id != state.source_id))
        has_other_primary = here.role != "primary" and here.peer_id != state.source_id
        return not has_other_primary and others.copied_ms(self._destination.clock.now_ms()) is None

    def _told(self, primary: Site) -> Site:
        own_id = self._destination.cluster_id
        if primary.is_provisional and primary.peer_id == own_id:  # a failback shows that it was no drill
            primary = replace(primary, is_provisional=False, term=primary.term + 1, failover_term=primary.term + 1)
        lag_ms = self._destination.clock.now_ms() - self._stored.state.whole_ms
        own = Standby(own_id, self._source.cluster.time.now_ms() - lag_ms)
        if any(each.cluster_id == own_id and own.cut_ms - each.cut_ms < STANDBY_MS for each in primary.standbys):
            return primary
        newest = sorted(primary.standbys, key=lambda each: -each.cut_ms)
        others = [each for each in newest if each.cluster_id != own_id][: STANDBYS_MAX - 1]
        return replace(primary, standbys=tuple(sorted([*others, own], key=lambda each: each.cluster_id)))

    async def own_state(self, theirs: Container[str], groups: set[str]) -> list[Notice]:
        """Return notes on the topics and groups that a standby has, and its source lacks."""
        if self._stored.state.is_partial:
            return []
        topics = [name for name, each in self._destination.topics.items() if not (writer_of(each) or name in theirs)]
        listed = (await self._destination.client.admin.list_groups()).groups
        names = {
            "topic": [name for name in topics if name not in INTERNAL_TOPICS and not is_saved(name)],
            "group": [
                it.group_id for it in listed if it.protocol_type in READING_PROTOCOLS and it.group_id not in groups
            ],
        }
        return [
            Notice(f"Only this cluster has the {kind}s {some_of(sorted(own))}.", "They stay, also in a failover.")
            for kind, own in names.items()
            if own
        ]
