"""The rule of a full disk: who may use how much of the reserve (``disk.reserve.bytes``). Kafka has no counterpart.

A disk is *full* when only the reserve is free. Producers of users' topics are then refused. Everything that helps to
free space continues in the reserve, and each kind of write leaves a part of it to the more urgent ones:

| write                                       | eighths that a leader leaves free | ... and a follower |
|---------------------------------------------|-----------------------------------|--------------------|
| records of users' topics                    | 8                                 | 5                  |
| dead letters, and the state of connectors   | 4                                 | 3                  |
| the output of a compaction                  | 3                                 | 3                  |
| internal topics, and transaction markers    | 2                                 | 1                  |

A follower may use more than a leader, because disks never fill at the same moment. If it refused what its leader has
accepted, the high watermark would stop, and no later marker could be committed. The last eighth is left to the Raft
log, the journal and the checkpoints.
"""

from typing import NamedTuple

from ..config import Urgency

PARTS = 8
COMPACTION = 3
"""The eighths that a compaction leaves free."""
FULL_DIVISOR, JOURNAL_DIVISOR = 128, 32
"""With less than this fraction of the reserve above it, a disk counts as full, since producers' batches are refused.
A file of the journal may take the second fraction of the reserve. Beyond it, logs are synced in their segments."""


class _Floors(NamedTuple):
    leader: int
    follower: int


_FLOORS: dict[Urgency, _Floors] = {"records": _Floors(8, 5), "progress": _Floors(4, 3), "internal": _Floors(2, 1)}


def parts_left_by(urgency: Urgency, *, is_follower: bool) -> int:
    """Return how many eighths of the reserve must stay free after an append."""
    floors = _FLOORS[urgency]
    return floors.follower if is_follower else floors.leader
