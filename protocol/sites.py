"""The role and the term of a cluster that has a standby or is one. mirror/roles.py has the transitions.

The clusters that copy each other as a whole are a *lineage*. Each switch or failover begins a new term, and the primary
with the highest term is the only cluster that programs should write to.
"""

from typing import Annotated, Literal

import msgspec

from ottla.common.reasons import ErrorInfo, Reason
from ottla.log.model import TopicId

from .message import Int32, Many, Message

Role = Literal["primary", "standby", "drill", "deposed"]
SwitchPhase = Literal["", "draining", "fenced"]
"""While a primary is draining, it begins no transaction and delivers no job, but work in progress can finish."""

STANDBY_EXPIRY_MS = 7 * 86_400_000
"""A primary disregards a standby whose last cut is older."""
EPOCH_STEP = 1 << 16
"""A promotion raises leader epochs to a multiple of this, above those that the source can have reached meanwhile."""
RESERVED_IDS = 100_000
"""A failover skips this many schema ids for each term, since records may have ids that it has lost."""
SWITCH_S_MAX = 60.0
"""A switch that has stopped writes for so long without a decision is cancelled."""
SERVERS_MAX = STANDBYS_MAX = 16

_Text = Annotated[str, msgspec.Meta(max_length=300)]
_Servers = Annotated[tuple[_Text, ...], msgspec.Meta(max_length=SERVERS_MAX)]


class Standby(msgspec.Struct, frozen=True, array_like=True):
    """A primary's standby. It has all that was committed before ``cut_ms``, by the primary's cluster time.

    Until the first cut, ``cut_ms`` is the time at which the mirror began. It advances about once a minute.
    """

    cluster_id: _Text
    cut_ms: int


class Site(msgspec.Struct, frozen=True, array_like=True):
    """A cluster's role in its lineage. The defaults are those of a cluster that never had a standby."""

    version: int = 0  # rises with each change
    role: Role = "primary"
    term: Int32 = 0
    lineage: _Text = ""  # the id of the first primary; "": this cluster
    failover_term: Int32 = 0  # the last term that began with a loss; offsets of earlier terms may be beyond a fork
    peer_id: _Text = ""  # its primary, or the predecessor of a primary
    peer_servers: _Servers = ()  # the HTTP addresses of that cluster, as HOST:PORT
    mirror: _Text = ""  # the name of this cluster's mirror of the peer
    is_provisional: bool = False  # promoted within its term, so that its source is still a primary too
    is_paired: bool = False  # it has been through a switch or a failover
    switch: SwitchPhase = ""
    standbys: Annotated[tuple[Standby, ...], msgspec.Meta(max_length=STANDBYS_MAX)] = ()
    switch_to: _Text = ""  # the id of the standby whose switch it is

    @property
    def stage(self) -> tuple[Role, int, SwitchPhase, bool]:
        """The fields on which partitions and coordinators act."""
        return self.role, self.term, self.switch, self.is_paired

    @property
    def admits_work(self) -> bool:
        """Whether transactions may begin, and jobs be delivered."""
        return not (self.switch or self.has_successor)

    @property
    def without_switch(self) -> "Site":
        return msgspec.structs.replace(self, switch="", switch_to="")

    @property
    def has_successor(self) -> bool:
        """Whether the cluster was a primary, and its programs belong at ``peer_servers`` now."""
        return self.role == "deposed" or (self.role == "standby" and self.is_paired)

    @property
    def is_fenced(self) -> bool:
        """Whether the cluster refuses producers, members of groups, commits and new topics."""
        return self.has_successor or self.switch == "fenced"

    @property
    def is_successor(self) -> bool:
        """Whether a switch or a failover has made this cluster the primary. No mirror may truncate it."""
        return self.role == "primary" and self.is_paired and not self.is_provisional

    @property
    def refusal(self) -> str:
        """Why a fenced or draining cluster refuses a request."""
        if not self.has_successor:
            return "this cluster is switching to its standby: see ottla status"
        role = "was deposed" if self.role == "deposed" else "is a standby"
        return f"this cluster {role}. The primary of term {self.term} is {self.peer}"

    @property
    def refusal_info(self) -> ErrorInfo:
        """The reason that belongs to ``refusal``."""
        return ErrorInfo(Reason.NOT_PRIMARY if self.has_successor else Reason.SWITCHING)

    @property
    def summary(self) -> str:
        """The role as it is shown to operators."""
        text = f"{self.role}, term {self.term}"
        if self.role != "primary":
            is_deposed = self.role == "standby" and self.is_paired and self.failover_term == self.term
            return f"{text}{' (deposed by a failover)' * is_deposed}; the primary is {self.peer}"
        if self.switch:
            return f"{text}; {self.switch} for a switch to {self.switch_to}"
        return f"{text}; provisional, since {self.peer_id} is not deposed" if self.is_provisional else text

    @property
    def peer(self) -> str:
        return f"{self.peer_id} at {','.join(self.peer_servers)}" if self.peer_servers else self.peer_id

    def copied_ms(self, now_ms: int) -> int | None:
        """Return the time before which a failover loses nothing, or None if the cluster has no standby."""
        return min((it.cut_ms for it in self.standbys if it.cut_ms > now_ms - STANDBY_EXPIRY_MS), default=None)


NO_SITE = Site()


class DescribeSiteRequest(Message, tag="describe_site"):
    """Request the newest Site. The node responds once its partitions act on it."""


class AlterSiteRequest(Message, tag="alter_site"):
    """Replace the cluster's Site, if the present one has the version before that of ``site``."""

    site: Site


class RaiseEpochsRequest(Message, tag="raise_epochs"):
    """Raise the leader epochs of mirrored topics to at least ``epoch``. POLICY_VIOLATION: one has another writer."""

    writer: _Text
    topic_ids: Annotated[tuple[TopicId, ...], Many]
    epoch: Int32


class SiteDescribed(Message, tag="site_described"):
    """The response to these requests, with the Site as it is afterwards."""

    metadata_index: int
    site: Site


SiteRequest = DescribeSiteRequest | AlterSiteRequest | RaiseEpochsRequest


def last_reserved_id(highest: int) -> int:
    """Return the last id that is left to another registry with this highest id, or 0 if too few ids would remain."""
    last = (highest // RESERVED_IDS + 2) * RESERVED_IDS
    return last if last + RESERVED_IDS < 2**31 else 0
