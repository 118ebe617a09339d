"""The events of the timeline, and the messages with which nodes copy and query events and recorded metrics."""

from typing import Annotated, Literal

import msgspec

from ottla.log.model import BrokerId

EventKind = Literal[
    "node_started",
    "node_stopped",
    "node_failed",
    "node_returned",
    "node_stalled",
    "node_outlier",
    "node_demoted",
    "node_recovered",
    "quorum_lost",
    "quorum_leader",
    "partitions_offline",
    "partitions_online",
    "disk_full",
    "disk_failed",
    "disk_recovered",
    "rebalance",
    "group_stuck",
    "group_stopped",
    "group_expired",
    "group_recovered",
    "jobs_dead",
    "produce_refused",
    "connector_failed",
    "connector_recovered",
    "change",
]
POINTS_MAX = 360
EVENTS_MAX = 500


class Event(msgspec.Struct, frozen=True, array_like=True):
    """An entry of the timeline. ``resource`` is written as in the audit log: cluster, node:2 or topic:orders."""

    time_ms: int
    node: BrokerId  # that has recorded it
    kind: str  # an EventKind, or one of a later release
    resource: str
    text: str
    topics: tuple[str, ...] = ()  # the other topics that it concerns; a viewer needs a permission for each
    user: str = ""  # the principal that has made a change
    key: str = ""  # equal in the reports of several nodes about the same occurrence
    omitted: int = 0  # earlier events of this kind and resource that came too fast to be recorded


# --- queries ----------------------------------------------------------------------------------------------------------


class ReadSeriesRequest(msgspec.Struct, frozen=True, tag="read_series"):
    """Request ``count`` points of the series of a topic, a group or the nodes, from the receiver's store."""

    kind: Literal["node", "topic", "group"]
    name: str
    start_s: int
    step_s: Annotated[int, msgspec.Meta(ge=1)]
    count: Annotated[int, msgspec.Meta(ge=1, le=POINTS_MAX + 1)]
    origin: BrokerId | None = None  # only what this node has recorded


class Point(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What one node has recorded in a step: for ``covered_s`` seconds, while the cluster had ``members`` nodes."""

    covered_s: float
    members: int
    values: tuple[float, ...]  # NaN if unknown


Rankings = dict[str, dict[str, float]]
"""By the name of a series: the topics or groups with its highest values, and these values."""


class RecordedSeries(msgspec.Struct, frozen=True, array_like=True):
    """The points that ``origin`` has recorded, by their index. ``resolution_s`` is the coarsest step behind them."""

    origin: BrokerId
    points: dict[int, Point]
    resolution_s: int
    rankings: Rankings


class ReadSeriesResponse(msgspec.Struct, frozen=True, tag="series"):
    """Response to ReadSeriesRequest."""

    series: tuple[RecordedSeries, ...]


class Viewer(msgspec.Struct, frozen=True, array_like=True):
    """The user for whom events are filtered."""

    principal: str
    host: str
    roles: frozenset[str]


class ReadEventsRequest(msgspec.Struct, frozen=True, tag="read_events"):
    """Request the newest events in a range of time. ``viewer`` is None if no permissions are checked."""

    start_ms: int
    end_ms: int  # exclusive
    limit: Annotated[int, msgspec.Meta(ge=1)]
    kinds: tuple[str, ...] = ()
    resource: str = ""
    match: str = ""
    viewer: Viewer | None = None


class ReadEventsResponse(msgspec.Struct, frozen=True, tag="events"):
    """Response to ReadEventsRequest. The newest event comes first."""

    events: tuple[Event, ...]


# --- copies -----------------------------------------------------------------------------------------------------------


class FileName(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A file of history. ``sequence`` rises with each file of its ``origin``, even if the clock goes back."""

    sequence: Annotated[int, msgspec.Meta(ge=0)]
    origin: Annotated[BrokerId, msgspec.Meta(ge=0)]
    kind: Annotated[str, msgspec.Meta(pattern=r"\A[a-z_]{1,40}\Z")]  # of series, or of events
    step_s: Annotated[int, msgspec.Meta(ge=0)]  # 0 for events
    start_s: Annotated[int, msgspec.Meta(ge=0)]


class FilePiece(msgspec.Struct, frozen=True, array_like=True):
    """Bytes that belong at ``position`` of a file."""

    name: FileName
    position: int
    data: bytes


class CopyHistoryRequest(msgspec.Struct, frozen=True, tag="copy_history"):
    """Append pieces to the receiver's files. A piece that does not begin at the end of its file is ignored."""

    pieces: tuple[FilePiece, ...]


class CopyHistoryResponse(msgspec.Struct, frozen=True, tag="history_copied"):
    """The size that the file of each piece has now."""

    sizes: tuple[int, ...]


class HistoryFailure(msgspec.Struct, frozen=True, tag="history_failed"):
    """The response of a node whose store does not work."""

    problem: str


HistoryPeerRequest = ReadSeriesRequest | ReadEventsRequest | CopyHistoryRequest
HistoryPeerResponse = ReadSeriesResponse | ReadEventsResponse | CopyHistoryResponse | HistoryFailure
