"""The transaction to which a producer's records belong."""

from collections.abc import Callable

from ottla.log.model import ProducerIdAndEpoch
from ottla.protocol.error_codes import ErrorCode

from ..cluster.tasks import CallbackFailed
from ..errors import OttlaError, TransactionAborted
from ..serializers import UnencodableRecord

_REFUSED_AGAIN = {
    ErrorCode.INVALID_RECORD.stable_code,
    ErrorCode.INVALID_TIMESTAMP.stable_code,
    ErrorCode.INVALID_TOPIC_EXCEPTION.stable_code,
    ErrorCode.MESSAGE_TOO_LARGE.stable_code,
    ErrorCode.RECORD_LIST_TOO_LARGE.stable_code,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION.stable_code,
    CallbackFailed.code,
    UnencodableRecord.code,
}
"""Errors of records that would be refused again in another transaction."""


class CurrentTransaction:
    """An open transaction. After its first error it can only be aborted.

    ``failure`` is that error. ``on_failure`` is called once, when it happens.
    """

    def __init__(self, transactional_id: str, identity: ProducerIdAndEpoch, on_failure: Callable[[], None]) -> None:
        self.transactional_id = transactional_id
        self.identity = identity
        self.failure: TransactionAborted | None = None
        self._on_failure = on_failure

    def fail(self, cause: BaseException) -> TransactionAborted:
        """Note an error, and return the first one."""
        if self.failure is None:
            reason = str(cause) if isinstance(cause, OttlaError) else repr(cause)
            self.failure = TransactionAborted(
                f"the transaction {self.transactional_id} was aborted: {reason}",
                retriable=isinstance(cause, OttlaError) and cause.code not in _REFUSED_AGAIN,
            )
            self.failure.__cause__ = cause
            self._on_failure()
        return self.failure
