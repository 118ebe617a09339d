"""The partitions that a member has released for a switch or a failover, until the group assigns them again.

A handler that outlasts the draining cannot commit at the old primary. If its consumer gets the partition back after a
switch, it continues at its own position and repeats the commit, so that no record is handled twice.
"""

import math
from collections.abc import Mapping
from typing import NamedTuple

from ottla.common.clock import Clock
from ottla.log.model import Offset, TopicPartition

from ..cluster.moves import Move
from ..consume.options import PartitionState
from .commits import CommitFailed, Commits, OffsetAndMetadata

PARKED_S = 60.0
"""A partition that returns later than this after the join begins at the group's offset."""


class _Parked(NamedTuple):
    partition: PartitionState  # the application may still seek and pause it
    stored: int | None
    requested: OffsetAndMetadata | None
    keeps_position: bool


class ParkedPartitions:
    """One consumer's parked partitions."""

    def __init__(self, clock: Clock, commits: Commits) -> None:
        self._clock = clock
        self._commits = commits
        self._parked: dict[TopicPartition, _Parked] = {}
        self._lost: dict[TopicPartition, int] = {}  # the positions before a failover
        self._is_valid = True  # no failover has happened since the positions were read
        self._until_s = math.inf

    def add(self, partition: PartitionState, *, keeps_position: bool) -> None:
        """Park a partition. Without ``keeps_position``, only what the application has tried to commit is finished."""
        key, commits = partition.key, self._commits
        self._parked[key] = _Parked(partition, commits.stored.get(key), commits.requested.get(key), keeps_position)

    def begin(self) -> None:
        """Note that the consumer releases its partitions."""
        if self._clock.monotonic() > self._until_s:
            self._parked.clear()
        self._until_s = math.inf

    def moved(self, move: Move) -> None:
        self._is_valid &= move.is_lossless
        for parked in self._parked.values():
            parked.partition.target = move.target(parked.partition.target)

    def rejoined(self) -> None:
        self._until_s = self._clock.monotonic() + PARKED_S
        if not self._is_valid:
            self._lost = {
                key: max(it.partition.lost_position, it.partition.position or 0) for key, it in self._parked.items()
            }
            self._parked.clear()
            self._commits.requested.clear()
        self._is_valid = True

    def find(self, key: TopicPartition) -> PartitionState | None:
        parked = self._parked.get(key)
        return None if parked is None or self._clock.monotonic() > self._until_s else parked.partition

    def keys(self) -> list[TopicPartition]:
        return [key for key in self._parked if self.find(key) is not None]

    def resume(self, partition: PartitionState) -> OffsetAndMetadata | None:
        """Continue a newly assigned partition where it was parked. Returns the commit to repeat, if any."""
        key = partition.key
        if (old := self.find(key)) is None:
            return None
        _, stored, requested, keeps_position = self._parked.pop(key)
        requested, committed = self._commits.requested.get(key, requested), self._commits.stored.get(key)
        offset = old.position if keeps_position else None if requested is None else requested.offset
        partition.paused = old.paused and keeps_position
        if offset is None or old.target != partition.target:
            return None
        if committed != stored and not (stored or 0) <= (committed or 0) <= offset:
            return None  # another member has read further, or an operator has moved the group
        partition.begin_at(Offset(offset), None)
        if requested is None or (committed is not None and requested.offset <= committed):
            return None
        return OffsetAndMetadata.at(partition, requested.offset, requested.metadata)

    def check(self, offsets: Mapping[TopicPartition, int], assigned: Mapping[TopicPartition, PartitionState]) -> None:
        """Raise CommitFailed for an offset that the consumer has reached only in the history that a failover lost."""
        for key in self._lost.keys() & offsets.keys() & assigned.keys():
            if (assigned[key].position or 0) < offsets[key] <= self._lost[key]:
                raise CommitFailed(f"the offset {offsets[key]} of {key} was read before a failover.")
