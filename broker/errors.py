"""The exception with which any part of a broker refuses a request."""

from collections.abc import Sequence

from ottla.common.reasons import ErrorInfo, Reason
from ottla.protocol.error_codes import ErrorCode


class ApiError(Exception):
    """A request, or one partition of it, is refused. ``error`` is Kafka's error code; the message is for people.

    ``record_errors`` has the index of each record that made its batch invalid, with the reason (KIP-467).
    ``info`` has the reason and the facts, where a client needs more than the code.
    """

    def __init__(
        self,
        error: ErrorCode,
        message: str,
        record_errors: Sequence[tuple[int, str]] = (),
        *,
        info: ErrorInfo | None = None,
    ) -> None:
        super().__init__(message)
        self.error = error
        self.info = info
        self.record_errors = record_errors


def missing_topic(name: str) -> ApiError:
    """Return the error for a name that no topic has."""
    info = ErrorInfo(Reason.NO_SUCH_TOPIC, {"topic": name})
    return ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name}", info=info)
