"""The reasons and facts of errors. People read an error's message, and programs read these."""

from enum import StrEnum, auto
from typing import Any, NamedTuple


class Reason(StrEnum):
    """Why an error has happened, where its code does not say so. The values are stable, as codes are."""

    # docs/reference/errors.md is generated from the members and their docstrings, which name the facts.
    PERMISSION_MISSING = auto()
    """No ACL entry allows `user` the `operation` on `resource`."""
    PERMISSION_DENIED = auto()
    """An ACL entry denies `user` the `operation` on `resource`."""
    PERMISSION_ELSEWHERE = auto()
    """ACL entries allow `user` the `operation` on `resource` only from other addresses."""
    LOGIN_REQUIRED = auto()
    """The cluster serves only clients that log in."""
    CERTIFICATE_REQUIRED = auto()
    """The node requires a client certificate."""
    CERTIFICATE_REFUSED = auto()
    """The node has closed the connection, probably because of the client's certificate."""
    TLS_REQUIRED = auto()
    """The cluster accepts only TLS from other machines."""
    TLS_UNAVAILABLE = auto()
    """A node does not answer TLS."""
    UNTRUSTED_CA = auto()
    """The node's certificate comes from another CA than the client trusts."""
    WRONG_HOST_NAME = auto()
    """The node's certificate is for other names than its address."""
    WRONG_PORT = auto()
    """The address is a node's Kafka port. Its HTTP port is `http_port`."""
    NO_SUCH_HOST = auto()
    """The name of the host is unknown."""
    NOT_READY = auto()
    """The node runs, but does not serve clients yet."""
    NO_SECRET = auto()
    """The nodes have no secret, which the security mode needs."""
    NO_SUPER_USER = auto()
    """The cluster has no super user, which the security mode needs."""
    SWITCHING = auto()
    """The cluster is switching to its standby cluster."""
    NOT_PRIMARY = auto()
    """Another cluster has succeeded this one as the primary."""
    NO_SUCH_TOPIC = auto()
    """There is no topic with the name `topic`."""
    NO_SUCH_PARTITION = auto()
    """The `topic` has `partitions` partitions, and none with the number `partition`."""
    DELETION_DISABLED = auto()
    """The topic is protected, or the node deletes no topics."""
    TOPIC_DELETED = auto()
    """A topic that the transaction has written to was deleted."""
    NO_REPLICA = auto()
    """The node has no replica of the partition, so it has stored nothing."""
    STORAGE_FULL = auto()
    """A disk is full, or a node has reached its limit of open files. Nothing was stored."""
    TOO_LARGE = auto()
    """A record or a batch has `size` bytes, and the limit is `limit`."""
    INVALID_TIMESTAMPS = auto()
    """The records at the indexes `records` of a batch have invalid timestamps."""
    FUTURE_TIMESTAMP = auto()
    """In a test of a Streams application, a timestamp is later than `limit_ms`."""
    TIMEOUT_TOO_LONG = auto()
    """A transaction's timeout is not between 1 and `limit_ms`."""
    UNDECODABLE_ROW = auto()
    """A table cannot decode a record's value."""
    UNFIT_VALUE = auto()
    """A value does not fit the type of its column."""
    NO_CURRENT_ROWS = auto()
    """A table cannot derive the current rows from change events."""
    RECORDS_DELETED = auto()
    """Records of a table's range were deleted."""
    DELETED_IN_SOURCE = auto()
    """In a mirror's notice: the source has deleted the topics."""
    PROMOTED_LATER = auto()
    """In a mirror's notice: the source has promoted the topics after this cluster."""
    OPEN_TRANSACTION = auto()
    """In a mirror's state: the next cut waits for a transaction in the source."""


class ErrorInfo(NamedTuple):
    """An error's reason and its facts, as messages carry them. A later release may send a reason that is unknown."""

    reason: str
    facts: dict[str, Any] = {}  # noqa: RUF012 - facts are never changed


_KNOWN: dict[str, Reason] = {each.value: each for each in Reason}


def reason_of(info: ErrorInfo | None) -> Reason | None:
    """Return the reason, if there is one that this release knows."""
    return None if info is None else _KNOWN.get(info.reason)


def info_fields(info: ErrorInfo | None) -> dict[str, Any]:
    """Return the fields ``reason`` and ``facts`` of an error in JSON, or none."""
    return {} if info is None else {"reason": str(info.reason), "facts": info.facts}
