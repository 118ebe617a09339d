"""Decides which offsets of a partition an undelete copies, and from which nodes. This module is pure."""

from collections.abc import Sequence
from typing import NamedTuple

from ottla.log.directory.trash import UNKNOWN, Kind
from ottla.log.model import BrokerId
from ottla.log.remote_pointer import RemotePointer
from ottla.protocol.trash import LogCopy
from ottla.raft.metadata.image import Partition, RemovedRange

LIVE = "live"
"""The kind of a copy that is the log of a replica."""
NO_END = 2**63 - 1

Copies = Sequence[tuple[BrokerId, LogCopy]]


class Source(NamedTuple):
    """The committed offsets in a directory of a node. Without a node, those in the remote store."""

    node: BrokerId | None
    directory: str
    start: int
    end: int


class LogPlan(NamedTuple):
    """The offsets to copy. With a ``doubt``, the partition may have had further ones."""

    start: int
    end: int
    sources: Sequence[Source] = ()
    doubt: str = ""

    def next_source(self, offset: int) -> int:
        """Return the next offset after this one at which a source begins, or the end."""
        return min([self.end, *(each.start for each in self.sources if each.start > offset)])

    def gaps(self) -> list[range]:
        """Return the offsets that no source has."""
        gaps, offset = [], self.start
        while offset < self.end:
            end = max((each.end for each in self.sources if each.start <= offset < each.end), default=None)
            if end is None:
                gaps.append(range(offset, end := self.next_source(offset)))
            offset = end
        return gaps

    def problems(self, name: str) -> list[str]:
        return [*(lacks(name, each) for each in self.gaps()), *([f"{name} {self.doubt}"] if self.doubt else [])]


def lacks(name: str, offsets: range) -> str:
    """Return the message for missing offsets of the partition ``name``."""
    return f"{name} lacks the offsets {offsets.start} to {offsets.stop - 1}"


def _committed(copies: Copies) -> list[Source]:
    return [Source(node, it.directory, it.first, min(it.end, it.high_watermark)) for node, it in copies]


def _log_start(logs: Sequence[LogCopy], pointer: RemotePointer) -> int:
    starts = [it.log_start for it in logs if it.kind == Kind.LEADER] or [it.log_start for it in logs]
    return pointer.start_offset if pointer.has_records else max([pointer.start_offset, *starts])


def plan_deleted(state: Partition, copies: Copies, pointer: RemotePointer) -> LogPlan:
    """Plan a partition that had this state when its topic was deleted."""
    logs = [(node, it) for node, it in copies if it.kind not in (Kind.PART, LIVE)]
    eligible = [(node, it) for node, it in logs if node in (*state.isr, *state.elr)]
    whole = [it.end if it.log_end == UNKNOWN else it.log_end for _, it in eligible if it.kind != Kind.UNSYNCED]
    # Each whole log has all committed records, so the shortest has the fewest unacknowledged ones.
    end = min(whole) if whole else max((it.end for _, it in eligible), default=0)
    start = _log_start([it for _, it in logs], pointer)
    end = max(start, end, pointer.uploaded_end, *(it.high_watermark for _, it in logs))
    sources = [Source(node, it.directory, it.first, min(it.end, end)) for node, it in eligible]
    sources += _committed([each for each in copies if each not in eligible])
    sources += [Source(None, "", start, pointer.end_offset)] if pointer.has_records else []
    return LogPlan(start, end, sources, "" if whole else f"lacks any records that it had from offset {end} on")


def holders_of(state: Partition, copies: Copies, plan: LogPlan, removed: RemovedRange | None) -> tuple[BrokerId, ...]:
    """Return the replicas of a deleted partition whose directories have the whole plan, and may become its logs.

    A directory stays in the trash if it also has trimmed records, which can be undeleted too.
    """
    return tuple(
        node
        for node, it in copies
        if node in (*state.isr, *state.elr) and node in state.target and it.kind not in (Kind.PART, LIVE)
        if it.is_contiguous and it.first <= plan.start and plan.end <= it.end and not plan.doubt
        if removed is None or min(removed.end, plan.start) <= max(removed.start, it.first)
    )


def plan_removed(
    removed: RemovedRange | None, leader: BrokerId | None, copies: Copies, pointer: RemotePointer
) -> LogPlan:
    """Plan the records that trims and a lowered retention have removed from a partition."""
    if removed is None:
        return LogPlan(0, 0)
    sources = _committed(copies)
    sources += [Source(None, "", removed.start, pointer.end_offset)] if removed.first_part < pointer.next_number else []
    starts = [it.end if it.kind == Kind.PART and it.log_start == it.first else it.log_start for _, it in copies]
    current = [it.log_start for _, it in copies if it.kind != Kind.PART]
    if any(node == leader and it.kind != Kind.PART for node, it in copies):
        return LogPlan(
            removed.start, max(removed.start, min(removed.end, max(pointer.start_offset, *current))), sources
        )
    if removed.end != NO_END:
        return LogPlan(removed.start, removed.end, sources)
    end = max([removed.start, *(current or starts)])
    return LogPlan(removed.start, end, sources, "" if current else f"lacks any removed records from offset {end} on")
