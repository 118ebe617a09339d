"""The exceptions of the SDK, and their mapping from Kafka's error codes."""

from collections.abc import Sequence

from ottla.common.errors import ConfigError, OttlaError
from ottla.common.reasons import ErrorInfo, Reason, reason_of
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.error_info import received_info

__all__ = [
    "AuthenticationFailed",
    "BufferFull",
    "CommitUnknown",
    "ConfigError",
    "ConnectFailed",
    "CorruptBatchError",
    "DeliveryFailed",
    "DeliveryTimeout",
    "Fenced",
    "LockLost",
    "NotAuthorized",
    "NotEnoughReplicas",
    "OttlaError",
    "Reason",
    "RecordTooLarge",
    "RequestFailed",
    "TopicExists",
    "TopicNotFound",
    "TransactionAborted",
    "error_for",
]


class TopicNotFound(OttlaError):
    """The topic or partition does not exist and was not created automatically."""

    code = "OTTLA-UNKNOWN-TOPIC-OR-PARTITION"


def no_partition(topic: str, count: int, number: int) -> TopicNotFound:
    """Build the error for a partition number that a topic with ``count`` partitions does not have."""
    info = ErrorInfo(Reason.NO_SUCH_PARTITION, {"topic": topic, "partitions": count, "partition": number})
    return TopicNotFound(f"{topic} has partitions 0 to {count - 1}, not {number}.", info=info)


def no_topic(name: str, hint: str = "") -> TopicNotFound:
    """Build the error for a name that no topic has."""
    return TopicNotFound(f"there is no topic {name}.", hint=hint, info=ErrorInfo(Reason.NO_SUCH_TOPIC, {"topic": name}))


def topic_deleted(topic: str) -> TopicNotFound:
    """Build the error for a topic that was deleted while it was in use."""
    return TopicNotFound(f"the topic {topic} was deleted.", code=ErrorCode.UNKNOWN_TOPIC_ID.stable_code)


class TopicExists(OttlaError):
    """The topic already exists."""

    code = "OTTLA-TOPIC-ALREADY-EXISTS"


class RecordTooLarge(OttlaError):
    """A record, including the overhead of its batch, exceeds the limit. ``size`` and ``limit`` are in bytes."""

    code = "OTTLA-MESSAGE-TOO-LARGE"

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            f"a record of {size} bytes is over the limit of {limit}.",
            hint="Send a smaller record, or raise the topic's max.message.bytes.",
            info=ErrorInfo(Reason.TOO_LARGE, {"size": size, "limit": limit}),
        )
        self.size = size
        self.limit = limit


class NotEnoughReplicas(OttlaError):
    """A write was not acknowledged, usually since it has acks=all and the ISR is smaller than min.insync.replicas."""

    code = "OTTLA-NOT-ENOUGH-REPLICAS"
    retriable = True


class Fenced(OttlaError):
    """Another producer has taken over this producer's id, or an operator has aborted its transaction."""

    code = "OTTLA-INVALID-PRODUCER-EPOCH"


class Conflict(OttlaError):
    """The ``after`` condition of a send did not hold, so nothing was stored. Read the key again before you retry.

    ``offset`` is that of the key's newest record, or None if it has none.
    """

    code = "OTTLA-CONFLICT"

    def __init__(self, topic: str, after: int | None, offset: int | None) -> None:
        found = "no record" if offset is None else f"its newest record at offset {offset}"
        expected = "to be new" if after is None else f"at offset {after}"
        super().__init__(f"in {topic}, the key has {found}, but was expected {expected}.")
        self.offset = offset


class LockLost(OttlaError):
    """The lock of a job has expired, or the job was settled already. Another worker may have the job now."""

    code = "OTTLA-INVALID-RECORD-STATE"

    def __init__(self, lock: object) -> None:
        super().__init__(
            f"the lock {lock} has ended, and another worker may have the job.",
            hint="Renew locks while the job runs: `run` and `async for` do so by themselves.",
        )


class TransactionAborted(OttlaError):
    """The transaction was aborted: readers of committed records get none of it. Run its block again.

    ``__cause__`` is the error behind it, if there is one. ``retriable`` is False if that error would come
    again, for example because a record is too large or a permission is missing.
    """

    code = "OTTLA-TRANSACTION-ABORTED"
    retriable = True


class CommitUnknown(OttlaError):
    """No coordinator confirmed the commit. The transaction is either committed or aborted as a whole.

    The next transaction with this id first determines the outcome, and aborts this one if it is still open.
    """

    code = "OTTLA-COMMIT-UNKNOWN"


class DeliveryTimeout(OttlaError):
    """A record was not acknowledged within the delivery timeout. It may or may not have been stored."""

    code = "OTTLA-DELIVERY-TIMEOUT"


class DeliveryFailed(OttlaError):
    """Records of ``send_nowait`` have failed. ``count`` is their number, and ``__cause__`` the error of the last one.

    A producer raises this in ``flush``, in ``close`` and at the end of its block, unless it has ``on_error="log"``.
    """

    code = "OTTLA-DELIVERY-FAILED"

    def __init__(self, message: str, count: int) -> None:
        super().__init__(message)
        self.count = count


class BufferFull(OttlaError):
    """The producer's buffer is full, because the brokers are slower than the calls of ``send_nowait``."""

    code = "OTTLA-BUFFER-FULL"
    retriable = True


class AuthenticationFailed(OttlaError):
    """The cluster does not accept the user and password, or the token, or serves only clients that log in."""

    code = "OTTLA-AUTHENTICATION-FAILED"


_IS_IT_THERE = "Check that the cluster runs and has a node at this HOST:PORT."
_HINTS: dict[Reason | None, str] = {
    Reason.WRONG_PORT: "Give the HTTP port of a node.",
    Reason.TLS_REQUIRED: "Give ca: the file with the certificate of the cluster's CA.",
    Reason.UNTRUSTED_CA: "Give ca: the file with the certificate of the cluster's CA.",
    Reason.TLS_UNAVAILABLE: (
        "A node that is starting answers TLS once it has joined its cluster. "
        "Otherwise leave ca out, or let the cluster answer TLS: ottla secure. "
        "A saved login for this address also requires TLS. To remove it: ottla logout HOST:PORT"
    ),
    Reason.WRONG_HOST_NAME: "Use a name that the certificate has, or add this one to the node's tls.names.",
}
ConnectAttempt = tuple[str, str | OttlaError]
"""An address, and the error or only the text of its failure."""


class ConnectFailed(OttlaError):
    """No node of the cluster gave a usable response. ``attempts`` has pairs of address and error text.

    ``reason`` is that of the first attempt that has one, and the fact ``address`` names it.
    """

    code = "OTTLA-CONNECT-FAILED"
    retriable = True

    def __init__(self, attempts: Sequence[ConnectAttempt]) -> None:
        self.attempts = [(address, str(problem)) for address, problem in attempts]
        self.infos = {
            address: problem.info._replace(facts={**problem.facts, "address": address})
            for address, problem in attempts
            if isinstance(problem, OttlaError) and problem.info is not None
        }
        tried = "; ".join(
            (text if text.startswith(address) else f"{address}: {text}").rstrip(".") for address, text in self.attempts
        )
        reasons = set(map(reason_of, self.infos.values()))
        super().__init__(
            f"no node answered ({tried}).",
            hint=next((hint for reason, hint in _HINTS.items() if reason in reasons), _IS_IT_THERE),
            info=next(iter(self.infos.values()), None),
        )


class CorruptBatchError(OttlaError):
    """A stored batch is damaged: its CRC does not match, or its records cannot be decoded."""

    code = "OTTLA-CORRUPT-MESSAGE"


class RequestFailed(OttlaError):
    """A broker or the SDK refused a request with an error that has no class of its own. ``error`` is Kafka's code."""

    def __init__(self, error: ErrorCode, message: str, info: ErrorInfo | None = None) -> None:
        super().__init__(message or error.name, code=error.stable_code, retriable=error.retriable, info=info)
        self.error = error


class NotAuthorized(RequestFailed):
    """The user lacks a permission: that for ``operation`` on ``resource``, such as "write" on "topic:orders".

    Both are "" if the node did not name them.
    """

    def __init__(self, error: ErrorCode, message: str, info: ErrorInfo | None = None) -> None:
        super().__init__(error, message, received_info(info, message))
        self.operation: str = self.facts.get("operation", "")
        self.resource: str = self.facts.get("resource", "")


_NOT_AUTHORIZED = frozenset(
    {
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.GROUP_AUTHORIZATION_FAILED,
        ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    }
)
_TYPES: dict[ErrorCode, type[OttlaError]] = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: TopicNotFound,
    ErrorCode.UNKNOWN_TOPIC_ID: TopicNotFound,
    ErrorCode.TOPIC_ALREADY_EXISTS: TopicExists,
    ErrorCode.NOT_ENOUGH_REPLICAS: NotEnoughReplicas,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND: NotEnoughReplicas,
    ErrorCode.INVALID_PRODUCER_EPOCH: Fenced,
    ErrorCode.INVALID_CONFIG: ConfigError,
}


def error_for(error: ErrorCode, message: str, info: ErrorInfo | None = None) -> OttlaError:
    """Build the exception for an error code from a broker."""
    info = received_info(info, message)
    if error in _NOT_AUTHORIZED:
        return NotAuthorized(error, message, info)
    kind = _TYPES.get(error)
    if kind is None:
        return RequestFailed(error, message, info)
    return kind(message or error.name, code=error.stable_code, info=info)
