"""The consumer options, and the state of each partition that a consumer reads."""

from dataclasses import dataclass
from typing import NamedTuple, Protocol

from ottla.common.durations import convert_durations
from ottla.log.batch.records import RecordBatch
from ottla.log.model import BrokerId, LeaderEpoch, Offset, TopicId, TopicIdPartition, TopicPartition

from ..errors import ConfigError, OttlaError
from .arguments import check_flag, check_number, check_whole
from .missed_tombstones import TombstoneCheck, TombstonesMissed

# --- leader epochs ----------------------------------------------------------------------------------------------------
# The leader epochs of the records that a consumer has read from a partition.
#
# A commit and a fetch both name the leader epoch of the last record before their offset. If the leader's log has
# diverged since that record, the leader reports it, also to the next process that continues from the commit (KIP-320).

RUNS_MAX = 64
"""The number of epoch changes that are remembered. The records of older epochs have long been processed."""


class ReadEpochs:
    """Maps offsets to leader epochs, for one partition.

    ``_runs`` has the first offset of each epoch, in rising order. The last epoch reaches to ``_end``.
    """

    __slots__ = ("_end", "_runs")

    def __init__(self) -> None:
        self._runs: list[tuple[int, LeaderEpoch]] = []
        self._end = 0

    def begin(self, offset: Offset | None, epoch: LeaderEpoch | None) -> None:
        """Forget all epochs, and note ``epoch`` as that of the record before ``offset``. None means unknown."""
        self._runs.clear()
        self._end = 0 if offset is None else offset
        if offset is not None and epoch is not None:
            self._runs.append((offset - 1, epoch))

    def add(self, start: Offset, end: Offset, epoch: LeaderEpoch | None) -> None:
        """Record the leader epoch of the batch just read, whose offsets are in [start, end)."""
        if epoch is None:
            self.begin(end, None)
            return
        if not self._runs or self._runs[-1][1] != epoch:
            self._runs.append((start, epoch))
            del self._runs[:-RUNS_MAX]
        self._end = end

    def go_to(self, offset: Offset | None) -> LeaderEpoch | None:
        """Seek to ``offset``, dropping later epochs. Returns the epoch of the preceding record, or None if unknown."""
        epoch = None if offset is None else self.before(offset)
        if epoch is None:
            self.begin(offset, None)
        else:
            assert offset is not None
            self._runs = [run for run in self._runs if run[0] < offset]
            self._end = offset
        return epoch

    def before(self, offset: int) -> LeaderEpoch | None:
        """Return the epoch of the record before ``offset``, or None if it was not read or is already forgotten."""
        if offset > self._end:
            return None
        return next((epoch for start, epoch in reversed(self._runs) if start < offset), None)


# --- options ----------------------------------------------------------------------------------------------------------

PARTITION_BYTES = 1 << 20


class LogTruncated(OttlaError):
    """Records that the consumer has read are no longer in the log, after an unclean election (KIP-320) or a failover.

    ``offset`` is where the log diverges from the records that were read.
    """

    code = "OTTLA-LOG-TRUNCATED"

    def __init__(self, message: str, offset: int) -> None:
        super().__init__(
            message,
            hint="To continue with the current log, seek to that offset or move the group: ottla group seek. "
            "A later offset skips records.",
        )
        self.offset = offset


class NotAssigned(OttlaError):
    """The partition is not assigned to this consumer, or not yet."""

    code = "OTTLA-NOT-ASSIGNED"


@dataclass(frozen=True, slots=True)
class ConsumerOptions:
    """The options of a consumer.

    * ``auto_offset_reset``: "error", "earliest" or "latest", for an offset that is not in the log. With the latter two
      the consumer also continues after a truncation, from the offset where the log diverges.
    * ``max_wait_ms``: the duration of a long poll.
    * ``fetch_bytes``, ``partition_bytes``: soft limits of one response, in total and for each partition. With the
      default ``partition_bytes``, a partition of a distant cluster gets 4 MiB.
    * ``prefetch_bytes``: the limit of all buffered records. Paused partitions may keep as much again.
    * ``request_timeout_s``: how long to retry a lookup, or to wait for a fetch. Fetches are retried without a limit.
    * ``check_crc``: verify every batch.
    * ``rack``: this consumer's rack. It reads from an in-sync follower there instead of the leader (KIP-392).
      The default is the environment variable OTTLA_CLIENT_RACK.
    * ``isolation``: "read_committed" returns no records of open or aborted transactions, and waits at the first record
      of an open one. "read_uncommitted" returns all records at once.
    * ``skip_unreadable``: log, count and skip a batch whose CRC is right but whose records cannot be decoded, instead
      of raising CorruptBatchError. Such a batch comes from a faulty producer.
    """

    auto_offset_reset: str = "error"
    max_wait_ms: int = 500
    fetch_bytes: int = 4 << 20
    partition_bytes: int = PARTITION_BYTES
    prefetch_bytes: int = 16 << 20
    request_timeout_s: float = 30
    check_crc: bool = True
    rack: str = ""
    isolation: str = "read_committed"
    skip_unreadable: bool = False

    @property
    def committed(self) -> bool:
        """Whether the isolation level is ``read_committed``."""
        return self.isolation == "read_committed"

    def __post_init__(self) -> None:
        convert_durations(self, "max_wait_ms", "request_timeout_s")

    def check(self) -> None:
        """Check all options. Raises ConfigError."""
        if self.auto_offset_reset not in ("error", "earliest", "latest"):
            raise ConfigError(
                f"auto_offset_reset is {self.auto_offset_reset!r}.",
                hint='Give "error", "earliest" or "latest". Where a new reader begins is the option start.',
            )
        check_number("request_timeout_s", self.request_timeout_s)
        for name in ("max_wait_ms", "fetch_bytes", "partition_bytes", "prefetch_bytes"):
            check_whole(name, getattr(self, name))
        check_flag("check_crc", self.check_crc)
        check_flag("skip_unreadable", self.skip_unreadable)
        if self.isolation not in ("read_committed", "read_uncommitted"):
            raise ConfigError(f"isolation is {self.isolation!r}.", hint='Give "read_committed" or "read_uncommitted".')
        for name in ("max_wait_ms", "fetch_bytes", "partition_bytes"):
            if getattr(self, name) >= 2**31:
                raise ConfigError(f"{name} is {getattr(self, name)}.", hint="The maximum is 2147483647.")
        check_rack(self.rack)


def consumer_closed() -> OttlaError:
    """Build the error that every call of a closed consumer raises."""
    return OttlaError("the consumer is closed.", code="OTTLA-CLOSED", hint="Create a new one with Client.consumer.")


def check_rack(rack: str) -> str:
    """Return the name of a client's rack. Raises ConfigError."""
    check_name("rack", rack, 255)
    return rack


def check_name(what: str, name: str, length_max: int) -> None:
    """Raise ConfigError unless ``name`` is valid text within the limit. A node would close the connection otherwise."""
    if not isinstance(name, str):
        raise ConfigError(f"{what} is {name!r:.100}.", hint="Give a string.")
    try:
        name.encode()
    except UnicodeEncodeError:
        raise ConfigError(f"{what} is {name!a}.", hint="Remove the lone surrogates.") from None
    if len(name) > length_max:
        raise ConfigError(f"{what} has {len(name)} characters.", hint=f"The maximum is {length_max}.")


class CurrentBatch(Protocol):
    """The interface through which a PartitionState tracks the batch that the user is currently reading."""

    @property
    def taken(self) -> int:
        """The number of the batch's records that the user has received so far."""

    @property
    def position(self) -> Offset:
        """The offset of the next record."""

    def stop(self) -> None:
        """Return no more records of the batch."""


class PartitionState:
    """The read state of one partition.

    ``fetch_offset`` is the next offset to fetch. The records from ``position`` up to it are buffered. ``generation``
    rises whenever the buffered batches are dropped; responses to requests of an older generation are ignored.
    ``handout`` is the batch whose records are being returned. While it is set, it determines the position.
    """

    __slots__ = (
        "_has_read",
        "_position",
        "buffered_bytes",
        "failure",
        "failures",
        "fetch_offset",
        "fetch_order",
        "fetch_until",
        "fetching",
        "generation",
        "handout",
        "held",
        "high_watermark",
        "is_end_stale",
        "is_unstable",
        "key",
        "last_epoch",
        "lookup",
        "lost_position",
        "markers",
        "muted_until_s",
        "number",
        "paused",
        "replica",
        "replica_banned_until_s",
        "replica_until_s",
        "restart_at",
        "start",
        "target",
        "tombstones",
        "topic",
        "trail",
        "window",
    )

    def __init__(self, topic: str, topic_id: TopicId, number: int, start: str | int) -> None:
        self.topic = topic
        self.number = number
        self.key = TopicPartition(topic, number)
        self.target = TopicIdPartition(topic_id, number)
        self.start = start
        # From the last response. For readers of committed records it is the last stable offset.
        self.high_watermark: Offset | None = None
        self.is_end_stale = False  # it has resumed with buffered batches, and no fetch has returned since
        self.is_unstable = False  # whether an open transaction hides records after ``high_watermark``
        self.lookup: str | None = start if isinstance(start, str) else None
        self._position: Offset | None = None if isinstance(start, str) else Offset(start)
        self.restart_at = self._position  # where to read again if the user's transaction is aborted
        self.handout: CurrentBatch | None = None
        self.fetch_offset = self._position
        self.fetch_order = 0  # rises when a response has records, so that other partitions come first next time
        self.fetch_until: Offset | None = None  # records from here on are not needed, for now
        self.last_epoch: LeaderEpoch | None = None  # of the record before ``fetch_offset``
        self.trail = ReadEpochs()
        self.tombstones = TombstoneCheck()
        self.markers = range(0)  # the last fetched run of offsets that has only markers and aborted records
        self.lost_position = 0  # from which a failover has moved the position back
        self.generation = 0
        self.fetching = False
        self._has_read = False
        self.paused = False
        self.held = False
        self.buffered_bytes = 0
        self.window: int | None = None  # replaces ``partition_bytes`` while buffer space is scarce; see fetcher.py
        self.muted_until_s = 0.0
        self.failures = 0
        self.failure: OttlaError | None = None
        self.replica: BrokerId | None = None  # the follower to read from, named by the leader, or None
        self.replica_until_s = 0.0
        self.replica_banned_until_s = 0.0

    @property
    def position(self) -> Offset | None:
        """The offset of the user's next record, or None until it has been looked up."""
        return self._position if self.handout is None else self.handout.position

    @property
    def has_read(self) -> bool:
        return self._has_read or (self.handout is not None and self.handout.taken > 0)

    @property
    def is_suspended(self) -> bool:
        return self.paused or self.held

    @property
    def is_fetched(self) -> bool:
        return self.fetch_until is not None and self.fetch_offset is not None and self.fetch_offset >= self.fetch_until

    def end_batch(self) -> None:
        """Stop returning records from the current batch, and save the position that the user has reached."""
        handout = self.handout
        if handout is not None:
            self._position, self._has_read = handout.position, self.has_read
            self.handout = None
            handout.stop()

    def lag(self, position: int | None) -> int | None:
        """Return the last known high watermark minus ``position`` (at least 0), or None if either is unknown."""
        return None if self.high_watermark is None or position is None else max(0, self.high_watermark - position)

    def moved_to(self, offset: Offset) -> None:
        """Note that the user has read everything below ``offset``."""
        self.end_batch()
        self._position = offset
        self._has_read = True

    def continue_at(self, offset: Offset) -> None:
        """Set the position to an offset whose batches are buffered."""
        self.end_batch()
        self._position = offset

    def looked_up(self, offset: Offset | None) -> None:
        self._position = self.fetch_offset = self.restart_at = offset
        self.lookup = None

    def jump(self, position: Offset | None, lookup: str | None = None) -> None:
        """Seek to ``position``, or to ``lookup`` ("earliest" or "latest"). Responses to earlier fetches are ignored."""
        self.end_batch()
        self.generation += 1
        self.fetching = False
        self._position = self.fetch_offset = position
        self.lookup = lookup
        self.markers = range(0)
        self.last_epoch = self.trail.go_to(position)
        self.muted_until_s = 0.0
        self.failure = None

    def begin_at(self, offset: Offset, epoch: LeaderEpoch | None) -> None:
        """Start at a committed ``offset``. ``epoch`` is the leader epoch of the record before it."""
        self.trail.begin(offset, epoch)
        self.jump(offset)
        self.moved_to(offset)
        self.restart_at = offset

    def forget_epochs(self) -> None:
        """Forget all leader epochs that were read, so that the next Fetch request has no last fetched epoch."""
        self.trail.begin(self.fetch_offset, None)
        self.last_epoch = None

    def fetched(self, batch: RecordBatch) -> None:
        self.trail.add(batch.base_offset, batch.next_offset, batch.leader_epoch)
        self.fetch_offset, self.last_epoch = batch.next_offset, batch.leader_epoch

    def hides_missed_tombstones(self, offset: int) -> bool:
        """Whether a commit of ``offset`` could keep the group's next consumer from raising TombstonesMissed."""
        return offset == self.tombstones.unchecked_offset or isinstance(self.failure, TombstonesMissed)

    def past_markers(self, offset: int) -> int:
        """Advance an offset to commit past the fetched markers. Once deleted, they would look like unread records."""
        return self.markers.stop if offset in self.markers else offset

    def read_from(self, replica: BrokerId, until_s: float) -> None:
        """Read from a follower, which the leader named, until the monotonic time ``until_s``."""
        self.replica, self.replica_until_s = replica, until_s

    def back_to_leader(self, banned_until_s: float) -> None:
        """Read from the leader, and request no preferred read replica until the monotonic time ``banned_until_s``."""
        self.replica, self.replica_banned_until_s = None, banned_until_s

    def rewind(self) -> None:
        """End the current batch, and fetch again from ``position``. Batches that are already buffered are ignored."""
        self.end_batch()
        self.fetch_again(self.position)

    def fetch_again(self, offset: Offset | None) -> None:
        """Fetch again from ``offset`` and ignore what was buffered after it. The current batch stays valid."""
        self.generation += 1
        self.fetching = False
        self.fetch_offset = offset
        self.last_epoch = self.trail.go_to(offset)


class FetchedBatch(NamedTuple):
    """A fetched batch of a partition. Its records are not returned if ``is_aborted``."""

    partition: PartitionState
    generation: int
    batch: RecordBatch
    start: Offset  # the fetch offset that it answers, which may be in a gap before the batch
    order: int  # its place in the fetch buffer
    is_aborted: bool = False


class FetchFailure(NamedTuple):
    """An error that stops the reading of a partition. It is raised after the batches buffered before it."""

    partition: PartitionState
    generation: int
    error: OttlaError
    order: int
