"""The summary of a failed task."""

import traceback

import pytest

from ottla.connect.tasks.supervisor import ConnectorStatus
from ottla.connect.workers.statuses import Status

LIBPQ = "connection failed: Connection refused\n\tIs the server running on that host?\nHINT: none"


def trace_of(error: BaseException) -> str:
    try:
        try:
            raise KeyError("an earlier error")
        except KeyError as cause:
            raise error from cause
    except BaseException as raised:
        return "".join(traceback.format_exception(raised))


def in_group() -> str:
    try:
        raise OSError(LIBPQ)
    except OSError as error:
        inner = error
    return trace_of(ExceptionGroup("tasks", [inner]))


@pytest.mark.parametrize("trace", [trace_of(OSError(LIBPQ)), trace_of(OSError(LIBPQ))[30:], in_group()])
def test_it_is_the_first_line_of_the_last_error(trace: str) -> None:
    assert Status(ConnectorStatus.FAILED, "w", trace=trace).summary == "OSError: connection failed: Connection refused"


@pytest.mark.parametrize(("trace", "summary"), [(None, ""), (LIBPQ, "connection failed: Connection refused")])
def test_without_a_traceback(trace: str | None, summary: str) -> None:
    assert Status(ConnectorStatus.FAILED, "w", trace=trace).summary == summary
