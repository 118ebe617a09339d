"""Keeps a leader that has lost committed records from removing them on its followers, too.

If a disk is rolled back to a disk snapshot taken during the node's last run, the node only seems to have crashed, and
stays in the ELR. The loss shows only when the node leads, and tells a follower to truncate committed records.

An unclean election causes such a truncation on purpose, but empties the ELR. So a follower refuses only while the ELR
has another candidate, and the leader has committed nothing at these offsets. The leader then takes its replica out of
service, as when a scrub finds damage. Each refusal uses up a member of the ELR, so refusals cannot repeat for ever.

A follower that does not refuse truncates, but first copies the affected segments: they may be the last copy.
"""

from collections.abc import Callable, Iterable
from pathlib import Path

import structlog

from ottla.log.directory.directories import Logs
from ottla.log.model import Offset, TopicPartition
from ottla.protocol.scrub import ScrubReplicaRequest
from ottla.raft.metadata.image import MetadataImage

from .damaged_replicas import ASK_S, Ask
from .replica import Replica
from .replica_roles import PartitionFollower

log = structlog.get_logger(__name__)


class TruncationGuard:
    """Decides whether this broker's followers may truncate committed records, and saves a copy of those they drop."""

    def __init__(self, image: Callable[[], MetadataImage], ask: Ask, logs: Logs) -> None:
        self.dropped = 0
        self.copies: list[Path] = []  # directories with dropped records, since the start
        self._logs = logs
        self._saved: dict[TopicPartition, str] = {}  # until the truncation: where its records are, or why nowhere
        self._image = image
        self._ask = ask

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        yield "ottla_log_committed_dropped", "Committed offsets that followers dropped for a new leader", self.dropped

    def refuses(self, replica: Replica, truncate_to: Offset, leader_high_watermark: Offset | None) -> bool:
        """Return whether the follower must refuse the truncation. If so, the caller must call ``depose``."""
        image = self._image()
        state = image.partition(replica.topic_id, replica.partition)
        # With an empty ELR no other candidate is known to have all committed records, as after an unclean election.
        if state is None or not state.elr:
            return False
        # A leader whose high watermark is higher has committed other records there. Deposing it would lose those.
        return committed_above(replica, truncate_to) > 0 and (leader_high_watermark or 0) <= truncate_to

    async def depose(self, replica: Replica, follower: PartitionFollower, truncate_to: Offset) -> None:
        """Ask a leader that lacks committed records to take its replica out of service.

        No retry is needed: if the leader stays, its next fetch response leads to another call.
        """
        problem = f"it lacks the committed offsets {truncate_to} to {replica.high_watermark - 1}, which a follower has"
        log.error("replica.leader_lacks_records", partition=str(replica.name), leader=follower.leader, problem=problem)
        position = replica.topic_id, replica.partition, follower.leader_epoch
        await self._ask(follower.leader, ScrubReplicaRequest("follower", *position, "condemn", problem=problem), ASK_S)

    def saving(self, replica: Replica, truncate_to: Offset) -> Callable[[], None] | None:
        """Return a blocking function that backs up the segments about to be truncated.

        Returns None if that was already tried.
        """
        name = replica.name
        if name in self._saved:
            return None
        segments = [segment.path for segment in replica.log.segments if segment.next_offset > truncate_to]

        def save() -> None:
            try:
                self.copies.append(path := self._logs.keep_segments(name, segments))
                self._saved[name] = f"They are saved in {path}."
            except OSError as error:  # the replica must follow nevertheless
                self._saved[name] = f"They were not copied: {error}."

        return save

    def note_dropped(self, replica: Replica, truncate_to: Offset, count: int) -> None:
        """Report that a follower has dropped ``count`` committed offsets."""
        self.dropped += count
        hint = f"The leader lacks them, as after an unclean election. {self._saved.pop(replica.name, '')}".rstrip()
        log.error("log.committed_dropped", partition=str(replica.name), first=truncate_to, count=count, hint=hint)


def committed_above(replica: Replica, offset: Offset) -> int:
    """Return how many offsets of the replica's log, from ``offset`` on, it knows to be committed."""
    return max(0, replica.high_watermark - max(offset, replica.log.log_start_offset))
