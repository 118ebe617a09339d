"""The exception with which any part of a broker refuses a request."""

from collections.abc import Sequence

from ottla.protocol.error_codes import ErrorCode


class ApiError(Exception):
    """A request, or one partition of it, is refused. ``error`` is Kafka's error code; the message is for people.

    ``record_errors`` has the index of each record that made its batch invalid, with the reason (KIP-467).
    """

    def __init__(self, error: ErrorCode, message: str, record_errors: Sequence[tuple[int, str]] = ()) -> None:
        super().__init__(message)
        self.error = error
        self.record_errors = record_errors
