"""Which series history has, in which steps, for how long, and in how many bytes."""

import math
import struct
from collections.abc import Mapping
from typing import NamedTuple

from ottla.protocol.history import FileName

HOUR_S, DAY_S, WEEK_S = 3_600, 86_400, 7 * 86_400
MB = 1_000_000
UNKNOWN = math.nan


class Tier(NamedTuple):
    """A resolution. No file crosses a multiple of ``file_s``. ``keep_s`` counts recorded time, not the clock's."""

    step_s: int
    file_s: int
    keep_s: int


TIERS = (
    Tier(5, HOUR_S // 2, 3 * HOUR_S),
    Tier(60, 6 * HOUR_S, WEEK_S),
    Tier(600, DAY_S, WEEK_S),
    Tier(3_600, DAY_S, WEEK_S),
)
STEP_S = TIERS[0].step_s
OF_EVENTS = Tier(0, DAY_S, WEEK_S)
_BY_STEP = {tier.step_s: tier for tier in TIERS}


class SeriesKind(NamedTuple):
    """The series of nodes, of topics or of groups.

    A coarser step has the highest value of the columns in ``peaks``, and the mean of the others. ``absent`` are the
    values of a name without a row. ``budgets`` has the bytes of each tier on one node, including the copies.
    """

    name: str
    columns: tuple[str, ...]
    peaks: frozenset[str]
    row: struct.Struct
    absent: tuple[float, ...]
    budgets: tuple[int, ...]


_TRAFFIC = ("bytes_in", "records_in", "bytes_out")
_NODE_PEAKS = ("produce_p99_ms", "cpu", "disk_used", "under_replicated", "offline", "behind_s", "lag_unknown", "lag")
NODE = SeriesKind(
    "node",
    (*_TRAFFIC, "requests", *_NODE_PEAKS, "lag_mean"),
    frozenset(_NODE_PEAKS),
    struct.Struct("<8s11f2d"),
    (UNKNOWN,) * 13,
    (4 * MB, 20 * MB, 3 * MB, 1 * MB),
)
TOPIC = SeriesKind(
    "topic", _TRAFFIC, frozenset(), struct.Struct("<8s3f"), (0.0,) * 3, (100 * MB, 40 * MB, 50 * MB, 150 * MB)
)
GROUP = SeriesKind(
    "group",
    ("lag", "behind_s", "lag_unknown", "read_per_s"),
    frozenset({"lag", "behind_s", "lag_unknown"}),
    struct.Struct("<8sd3f"),
    (UNKNOWN,) * 4,
    (8 * MB, 25 * MB, 32 * MB, 8 * MB),
)
KINDS: Mapping[str, SeriesKind] = {kind.name: kind for kind in (NODE, TOPIC, GROUP)}

EVENT_BUDGET = 1 * MB
EVENT_BUDGETS = {"change": 8 * MB, "rebalance": 8 * MB}
"""Each kind of event has a budget of its own, so that a flood of one kind evicts no other."""


def tier_of(name: FileName) -> Tier:
    """Return the tier of a file. One of a later release is kept like events."""
    return _BY_STEP.get(name.step_s, OF_EVENTS)


def end_of(name: FileName) -> int:
    """Return the time before which all frames of a file begin."""
    file_s = tier_of(name).file_s
    return (name.start_s // file_s + 1) * file_s


def budget_of(kind: str, step_s: int) -> int:
    """Return the bytes that the files of one kind and step may have on a node."""
    if kind in KINDS and step_s in _BY_STEP:
        return KINDS[kind].budgets[TIERS.index(_BY_STEP[step_s])]
    return EVENT_BUDGETS.get(kind, EVENT_BUDGET)


def file_bytes_max(kind: str, step_s: int) -> int:
    """Return the size at which a file ends. Retention deletes whole files, so each is a small part of its budget."""
    return budget_of(kind, step_s) // 32
