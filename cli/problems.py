"""Exit codes of the `ottla` command, and its error messages, which all have the form ``CODE: message. hint``."""

from collections.abc import Iterator
from contextlib import contextmanager

from ottla.client.errors import OttlaError, TopicNotFound
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.errors import end_sentence
from ottla.protocol.error_codes import ErrorCode

EXIT_DONE = 0
EXIT_FAILED = 1
EXIT_USAGE = 2
EXIT_NOT_FOUND = 3
EXIT_INTERRUPTED = 130
"""The exit code that shells expect after Ctrl-C: 128 + SIGINT."""
EXIT_BROKEN_PIPE = 141
"""128 + SIGPIPE."""


def show_problem(error: OttlaError) -> str:
    """Return an error as one line: its stable code, the cause, and the remedy if the error has one."""
    message = str(error) if error.args else type(error).__name__
    return f"{error.code}: {message if error.hint else end_sentence(message)}".rstrip()


def exit_code_for(error: OttlaError) -> int:
    """Return 3 if the error is that something does not exist, 2 for a wrong command line, and 1 for other errors."""
    if isinstance(error, TopicNotFound | NotFound) or error.code == ErrorCode.BROKER_ID_NOT_REGISTERED.stable_code:
        return EXIT_NOT_FOUND
    return EXIT_USAGE if isinstance(error, UsageProblem) else EXIT_FAILED


@contextmanager
def as_not_found(code: ErrorCode, hint: str) -> Iterator[None]:
    """Convert an error with this code to NotFound, with the same message and this hint."""
    try:
        yield
    except OttlaError as error:
        if error.code == code.stable_code:
            raise NotFound(str(error.args[0]), hint=hint, info=error.info) from error
        raise
