"""The orders to a member of a group, and its reports. All of it is data, since a member may be another process."""

from typing import Any, Literal

import msgspec

GROUP = "readers"
"""The group of a run."""

LANES = 4
"""A member has several operations under way at once. Each lane is a process of the history."""
HANDLER, COMMITS, FETCHES, BEATS = range(LANES)


class Order(msgspec.Struct, frozen=True):
    """The options of a member. No other one ever has its ``number``."""

    number: int
    seed: int
    servers: list[str]
    group: str
    topic: str
    protocol: str
    assignors: list[str]
    instance_id: str | None
    auto_commit: bool
    session_s: float
    slow_share: float  # of the records that take a second
    transactional_id: str | None = None  # of a member that copies its records
    is_streams: bool = False  # whether it is a worker of a streams application, with this id
    data: str | None = None  # the directory of such a worker, which then has its stores and its id there
    connectors: dict[str, dict[str, Any]] = {}  # the settings by name, if it runs connectors
    source: str | None = None  # the Kafka addresses of the cluster that it copies, if it is a mirror

    def process(self, lane: int) -> int:
        """Return the process of the history that stands for a lane."""
        return self.number * LANES + lane


class MemberEvent(msgspec.Struct, frozen=True):
    """Half an operation, as a member reports it. ``time_ns`` is the member's monotonic clock."""

    time_ns: int
    lane: int
    type: Literal["invoke", "ok", "info", "fail"]
    f: str
    value: Any = None
    error: str | None = None
