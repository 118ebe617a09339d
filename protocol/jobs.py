"""Requests of workers to partition leaders: acquire jobs from a queue, and acknowledge (settle) them.

A job is a record as one share group reads it. The field ``taking`` counts its acquisitions. Together with ``made_ms``,
the creation time of the share partition's state, it identifies one lock permanently. So every process that knows both
can acknowledge the job.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Annotated
from urllib.parse import quote, unquote_to_bytes

import msgspec

from ottla.common.delays import DELIVER_AT as DELIVER_AT
from ottla.common.reasons import ErrorInfo
from ottla.log.model import BrokerId, LeaderEpoch, Offset, TopicId

from .error_codes import ErrorCode
from .message import FEW, FetchOffset, GroupId, Int32, MemberId, Message, Name, OfTopic, Text
from .share_groups import START_MAX

DEAD_LETTER_HEADER = "__dlq.errors."
"""The prefix of the headers that describe why a job was dead-lettered, as in Kafka."""
ACQUISITION_HEADER = "ottla-taking"
"""A header of a dead letter: how often the job was acquired, whether that counts as an attempt or not."""
INCOMPLETE_HEADER = "ottla-incomplete"
"""A header of a dead letter that lacks the key, value and headers of its job, because its topic refuses that size."""
PATH_HEADER = "ottla-dead-letter-path"
"""A header of a dead letter: the dead-letter topics that the job has reached, separated by commas, this one last."""
REASON_LOST = "the reason was lost when the partition's leader changed"
"""The message of a dead letter for a job that a release before 0.4.0 has stored without its reason."""
KEYS_MAX = 25_000
"""With so many keys that have unfinished jobs, a partition's leader reads no further records."""
KEYS_SHOWN, KEY_BYTES_SHOWN = 10, 100
"""The most keys in the description of a queue, and the most bytes shown of each."""
PAUSED_KEYS = "share.paused.keys"
DEFAULT_ATTEMPTS, DEFAULT_RETRY_S = 20, (1.0, 3600.0)
"""The attempts of a job, and the first and the longest delay between them. Together they take four to eight hours."""
JOBS_MAX = 10_000
"""The most jobs that a request can take or acknowledge."""
TAKE_TIMEOUT_S = 10.0
"""How long a worker waits for the response to a TakeJobsRequest beyond ``max_wait_ms``. It ignores a later one."""
Int64 = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
KeyName = Annotated[bytes, msgspec.Meta(max_length=KEY_BYTES_SHOWN + 16)]
"""A result of ``key_name``."""
NO_JOB = Offset(-1)
ACK, RETRY, REJECT, RENEW, GIVE_BACK = "ack", "retry", "reject", "renew", "give_back"
POSTPONE = "postpone"
WHOLE_KEY = "_key"
How = Annotated[str, msgspec.Meta(pattern="^(ack|reject|renew|give_back|(retry|postpone)(_key)?)$")]


def key_name(key: bytes) -> bytes:
    """Return the name by which a queue knows a key: the key, or if it is long its beginning and a hash."""
    return key if len(key) <= KEY_BYTES_SHOWN else key[:KEY_BYTES_SHOWN] + blake2b(key, digest_size=16).digest()


def paused_entry(topic: str, key: bytes) -> str:
    """Return the element of the group config PAUSED_KEYS that pauses a key."""
    return f"{topic}:{quote(key_name(key), safe='')}"


def paused_key(entry: str) -> tuple[str, bytes]:
    """Return the topic and the key's name in an element of the group config PAUSED_KEYS."""
    topic, _, name = entry.partition(":")
    return topic, unquote_to_bytes(name)


def retry_type(*, counts: bool, whole_key: bool) -> str:
    """Return the ``how`` of an acknowledgement that asks for another delivery."""
    return (RETRY if counts else POSTPONE) + (WHOLE_KEY if whole_key else "")


class SettledJobs(Message):
    """A worker's acknowledgement of consecutive jobs with the same acquisition count.

    ``how`` is "ack", "retry" (after ``delay_ms``, or the group's default delay), "reject" (to the dead letters, with a
    reason), "renew" (the lock's timeout restarts), "give_back" (the acquisition does not count as an attempt) or
    "postpone" (the same, with the delay of "retry"). "retry_key" and "postpone_key" also delay all other jobs with
    the same key.
    """

    partition: Int32
    first: FetchOffset
    last: FetchOffset
    taking: Int32
    made_ms: Int64
    how: How
    delay_ms: Int32 | None = None
    reason: Text = ""


class SettleJobsRequest(Message, tag="settle_jobs"):
    """Acknowledge jobs of partitions that the receiving broker leads.

    All locks of ``member_id`` in ``renewed_partitions`` are renewed, too. That includes the locks of jobs in a response
    that the worker's blocked event loop has not read yet.
    """

    group_id: GroupId
    topic_id: TopicId
    settled: Annotated[tuple[SettledJobs, ...], msgspec.Meta(max_length=JOBS_MAX)]
    member_id: MemberId = ""
    renewed_partitions: Annotated[tuple[Int32, ...], OfTopic] = ()


class SettleJobsResponse(Message, tag="settle_jobs"):
    """An error code for each item of the request, in order. It is sent once the acknowledgements are committed.

    Errors: INVALID_RECORD_STATE (the lock has ended, and another worker may have the job), NOT_LEADER_OR_FOLLOWER,
    GROUP_ID_NOT_FOUND (the group has no progress in this partition).
    """

    errors: tuple[ErrorCode, ...]


class TakeJobsRequest(Message, tag="take_jobs"):
    """Acknowledge jobs, and take up to ``count`` others from partitions that the receiving broker leads.

    If ``settled`` is empty, the response may wait for jobs, at most ``max_wait_ms``. With a ``count`` of 0 it only
    reports which partitions have jobs. A StopWaitingRequest with the same random ``wait_id`` ends the wait early.
    """

    group_id: GroupId
    topic_id: TopicId
    partitions: Annotated[tuple[Int32, ...], OfTopic]
    count: Annotated[int, msgspec.Meta(ge=0, le=JOBS_MAX)]
    max_bytes: Int32
    max_wait_ms: Int32
    member_id: MemberId = ""
    wait_id: Int64 = 0
    settled: Annotated[tuple[SettledJobs, ...], msgspec.Meta(max_length=JOBS_MAX)] = ()


class TakenJobs(Message):
    """Consecutive jobs that the worker has acquired. ``attempt`` begins at 1, and ``is_last`` marks the last attempt.

    If these jobs may have crashed a worker, ``together`` limits how many jobs their new worker should hold at once.
    """

    first: Offset
    last: Offset
    taking: int
    attempt: int
    is_last: bool = False
    together: int = 0


class TakeResult(Message):
    """The jobs of one partition. ``size`` bytes of batches follow the header, and contain only these jobs' records.

    The response leaves out partitions that have neither jobs nor an error.
    """

    partition: int
    error: ErrorCode
    size: int = 0
    made_ms: int = 0
    jobs: tuple[TakenJobs, ...] = ()
    message: str = ""
    leader: BrokerId | None = None
    leader_epoch: LeaderEpoch | None = None


class TakeJobsResponse(Message, tag="take_jobs"):
    """Response to TakeJobsRequest. The jobs are locked for ``lock_ms`` from now on.

    ``is_throttled`` means that the group's delivery rate limit or the client's quota holds back further jobs.
    ``deleted`` counts the offsets that were deleted unfinished. Each is reported to one worker of the group.
    """

    partitions: tuple[TakeResult, ...]
    lock_ms: int = 0
    settled: tuple[ErrorCode, ...] = ()
    is_throttled: bool = False
    deleted: int = 0


class StopWaitingRequest(Message, tag="stop_waiting"):
    """End the long poll of a TakeJobsRequest, whose response is then sent at once."""

    wait_id: Int64


class WaitingStopped(Message, tag="stop_waiting"):
    """Response to StopWaitingRequest."""


class DescribeJobsRequest(Message, tag="describe_jobs"):
    """Request a group's progress in partitions that the receiving broker leads, and with ``key`` in only that key."""

    group_id: GroupId
    topic_id: TopicId
    partitions: Annotated[tuple[Int32, ...], OfTopic]
    key: KeyName | None = None


class HeldJob(Message):
    """A job that a worker has acquired. ``left_ms`` is the time until its lock expires."""

    offset: Offset
    attempt: int
    left_ms: int
    member_id: str = ""


class BlockingKey(Message):
    """A key with ``waiting`` jobs, which are unfinished and not ``running``. A long key is truncated.

    Its first unfinished job is at ``offset``, and has the timestamp ``oldest_ms``. ``blocked`` jobs wait for the key
    and not for a worker. ``reason`` says why: "ordered", "paused", "postponed", "concurrency", "rate" or "retries".
    A postponement lasts until ``postponed_ms``. A paused key may have no job at all, and then has the offset -1.
    """

    topic: str
    partition: int
    key: bytes
    offset: Offset
    blocked: int
    waiting: int = 0
    running: int = 0
    oldest_ms: int | None = None
    reason: str = ""
    postponed_ms: int | None = None


def shown_keys(keys: Iterable[BlockingKey]) -> tuple[BlockingKey, ...]:
    """Choose among the keys of several partitions those with the most waiting jobs, and all paused ones."""
    shown: list[BlockingKey] = []
    names: set[bytes] = set()
    for each in sorted(keys, key=lambda each: (-each.waiting, each.offset == NO_JOB)):
        if (len(shown) < KEYS_SHOWN or each.reason == "paused") and (each.offset != NO_JOB or each.key not in names):
            shown.append(each)
            names.add(each.key)
    return tuple(shown)


class DescribedJobs(Message):
    """The state of a queue's jobs in one partition.

    ``waiting`` jobs can be taken now, ``delayed`` ones later. ``dying`` ones await their dead letter. ``oldest_ms`` is
    the timestamp of the first unfinished job. ``held`` has the jobs with the oldest locks.

    ``blocked`` counts the waiting and delayed jobs that are known to wait for their key. ``is_stalled`` means that a
    limit such as KEYS_MAX is reached, which holds up later jobs.
    """

    partition: int
    error: ErrorCode
    message: str = ""
    start: Offset | None = None
    end: Offset | None = None
    waiting: int = 0
    held_count: int = 0
    delayed: int = 0
    dying: int = 0
    oldest_ms: int | None = None
    held: tuple[HeldJob, ...] = ()
    blocked: int = 0
    is_stalled: bool = False


class DescribeJobsResponse(Message, tag="describe_jobs"):
    """Response to DescribeJobsRequest. The partitions are in the order of the request.

    ``keys`` has the record keys with the most waiting jobs and the paused ones, if the user may read the topic.
    """

    partitions: tuple[DescribedJobs, ...]
    keys: tuple[BlockingKey, ...] = ()


class DeadJob(Message):
    """Identifies a dead-lettered job. ``taking`` is its number of acquisitions, as stated in the dead letter."""

    partition: Int32
    offset: FetchOffset
    taking: Int32


class ReviveJobsRequest(Message, tag="revive_jobs"):
    """Make dead-lettered jobs available to this group again, with their attempt counts reset."""

    group_id: GroupId
    topic_id: TopicId
    jobs: Annotated[tuple[DeadJob, ...], msgspec.Meta(max_length=JOBS_MAX)]


class ReviveJobsResponse(Message, tag="revive_jobs"):
    """The result for each job. INVALID_RECORD_STATE: it is not dead. OFFSET_OUT_OF_RANGE: its record was removed."""

    errors: tuple[ErrorCode, ...]


class ResumeKeyRequest(Message, tag="resume_key"):
    """End the postponement of a key in partitions that the receiving broker leads."""

    group_id: GroupId
    topic_id: TopicId
    partitions: Annotated[tuple[Int32, ...], OfTopic]
    key: KeyName


class ResumeKeyResponse(Message, tag="resume_key"):
    """The result for each partition. INVALID_RECORD_STATE: the key is not postponed there."""

    errors: tuple[ErrorCode, ...]


JobRequest = (
    TakeJobsRequest
    | SettleJobsRequest
    | StopWaitingRequest
    | DescribeJobsRequest
    | ReviveJobsRequest
    | ResumeKeyRequest
)
JobResponse = (
    TakeJobsResponse
    | SettleJobsResponse
    | WaitingStopped
    | DescribeJobsResponse
    | ReviveJobsResponse
    | ResumeKeyResponse
)


# --- queues -----------------------------------------------------------------------------------------------------------
# The request with which workers of a queue begin. A queue is a topic as one share group reads it.


class OpenQueueRequest(Message, tag="open_queue"):
    """Have the coordinator prepare a share group, so that workers can acquire its jobs even without joining it.

    It creates the group if there is none, and the group's state in all partitions of these topics. ``start`` is where
    the group begins to read a topic that is new for it; see share_groups.py. None means the group's config, or
    "earliest" if that is not set. A repeated request changes nothing.
    """

    group_id: GroupId
    topics: Annotated[tuple[Name, ...], FEW]
    start: Annotated[str, msgspec.Meta(max_length=START_MAX)] | None = None


class OpenQueueResponse(Message, tag="open_queue"):
    """Response to OpenQueueRequest. ``level`` is the cluster's feature level.

    Errors: INCONSISTENT_GROUP_PROTOCOL (a group of another type has this name), UNKNOWN_TOPIC_OR_PARTITION,
    COORDINATOR_NOT_AVAILABLE (also if the progress cannot be stored now), NOT_COORDINATOR and others.
    """

    error: ErrorCode
    message: str = ""
    level: int = 0
    lacks_dead_letters: bool = False  # although nobody has chosen that, as in a group that Kafka's clients have created
    info: ErrorInfo | None = None
