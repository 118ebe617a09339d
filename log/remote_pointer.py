"""The cluster metadata that locates a partition's records in the remote store. See also log/remote/part.py."""

import msgspec
from msgspec.structs import replace

from .model import LeaderEpoch, Offset


class RemotePart(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A part: one object in the remote store, with the batches of a range of offsets.

    In an index it may stand for a group of parts. Then the first five fields and ``total_bytes`` are those of the
    group's last part, and the others cover the whole group.
    """

    number: int  # counts the partition's parts
    leader_epoch: LeaderEpoch  # in which it was uploaded
    suffix: int  # random, so that no name is used twice
    record_bytes: int  # the footer follows them
    object_bytes: int
    start_offset: Offset
    end_offset: Offset  # after its last batch
    largest_timestamp_ms: int  # -1: no record has one
    age_ms: int  # the time that counts for retention: the later of the largest timestamp and the arrival
    total_bytes: int  # of the records in this part and in all earlier ones


class PartsOrigin(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The remote parts that a restored partition shares with the original: in ``folder``, below ``end_number``."""

    folder: str
    end_number: int
    end_offset: Offset


class RemotePointer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The remote records of one partition: those from ``start_offset`` up to the end of ``newest``."""

    start_offset: Offset = Offset(0)
    newest: RemotePart | None = None  # stays when it has expired, so that numbers and offsets are not used again
    end_epoch: LeaderEpoch | None = None  # of the last remote record
    oldest: RemotePart | None = None  # the first part that is kept; after a trim it may end below the start for a while
    largest_timestamp_ms: int = -1  # no kept part has a larger one; the same for the next field
    age_ms: int = -1
    deleted_number: int = 0  # the objects with lower numbers are deleted
    swept_number: int = 0  # the lower numbers have no objects of failed uploads
    is_unverified: bool = False  # after a recovery of the quorum: the store may have later parts
    origins: tuple[PartsOrigin, ...] = ()  # one for each restore, the oldest first; later parts are in the own folder

    @property
    def end_offset(self) -> Offset:
        """The offset after the last record that was ever uploaded."""
        return Offset(0) if self.newest is None else self.newest.end_offset

    @property
    def restored_end(self) -> Offset:
        """The offset after the parts that were restored from other topics, or 0.

        The producer ids in these parts are another cluster's, so no replica keeps their records locally.
        """
        return self.origins[-1].end_offset if self.origins else Offset(0)

    @property
    def has_records(self) -> bool:
        """Whether the store has records from the log start offset on."""
        return self.start_offset < self.end_offset and self.oldest is not None

    @property
    def is_detached(self) -> bool:
        """Whether tiering was turned off. The remote parts are then abandoned, but their records may remain locally."""
        return self.start_offset < self.end_offset and self.oldest is None

    @property
    def uploaded_end(self) -> Offset:
        """The offset from which disks must keep the records. Earlier records are in the store, or have expired."""
        return self.end_offset if self.has_records else self.start_offset

    def is_continued_at(self, offset: Offset) -> bool:
        """Return whether the next part may begin at this offset."""
        if self.has_records:
            return offset == self.end_offset
        return offset <= self.start_offset and (self.is_detached or self.end_offset <= offset)

    def arrived_at(self, time_ms: int) -> "RemotePointer":
        """Return the pointer for a restore at this time. Retention deletes no part before the oldest one."""
        oldest = self.oldest and replace(self.oldest, age_ms=max(self.oldest.age_ms, time_ms))
        return replace(self, oldest=oldest, age_ms=max(self.age_ms, time_ms))

    @property
    def next_number(self) -> int:
        return 0 if self.newest is None else self.newest.number + 1

    @property
    def kept_number(self) -> int:
        """The number of the oldest part that has not expired, or of the next part if all have."""
        return self.next_number if self.oldest is None else self.oldest.number

    @property
    def size_bytes(self) -> int:
        """The size of the records in the parts that are kept."""
        if self.newest is None or self.oldest is None:
            return 0
        return self.newest.total_bytes - self.oldest.total_bytes + self.oldest.record_bytes


NO_POINTER = RemotePointer()
