"""The errors of stream processing, and the policies for records that a function cannot handle."""

from collections.abc import Callable

from ottla.client import ConfigError, OttlaError
from ottla.common.dead_letters import grace_text

from .rows import InputRecordOrigin

REBUILD = "To fill the store from the retained input, run ottla streams rebuild."
START_OVER = (
    "Or start over, which deletes all stores, rebuilds only what the inputs still have, and repeats the outputs: "
    "ottla streams reset"
)

ACTIONS = ("stop", "skip", "dead_letter")

OnError = str | Callable[[Exception, InputRecordOrigin], str]
"""One of ACTIONS, or a function that chooses one for an error and the input record behind it."""


class ProgramError(TypeError):
    """A fault of the program and not of a record. The worker stops, regardless of ``on_error``."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint


class StepFailed(OttlaError):
    """A step failed, so the worker stopped. Earlier records are committed, except those of an open transaction.

    ``topic``, ``partition`` and ``offset`` are as in a Record. ``__cause__`` is the step's exception.
    """

    code = "OTTLA-STEP-FAILED"

    def __init__(self, step: str, record: InputRecordOrigin, error: Exception) -> None:
        skip = 'Correct the function, or skip such records: on_error="skip" or "dead_letter".'
        super().__init__(
            f"{step} failed for the record {record.topic}-{record.partition} at offset {record.offset}: "
            f"{type(error).__name__}: {error}".rstrip(".: ")
            + ".",
            hint=error.hint if isinstance(error, ProgramError) else skip,
        )
        self.step, self.topic, self.partition, self.offset = step, record.topic, record.partition, record.offset


class MissingKey(TypeError):
    """A record without a key has reached a stateful step. Even with on_error="stop" it becomes a dead letter."""


class LateRecord(Exception):
    """The reason in the dead letter of a late record. A grace period of ``grace_ms`` would have included it."""

    def __init__(self, cause: str, grace_ms: int | None = None) -> None:
        super().__init__(cause if grace_ms is None else f"{cause}; grace={grace_text(grace_ms)} would have included it")
        self.grace_ms = grace_ms


class FutureRecord(Exception):
    """The reason in the dead letter of a record whose window would not close for a long time, or ever."""

    def __init__(self, time_ms: int, now_ms: int) -> None:
        unit = "; it may be in microseconds or nanoseconds instead of milliseconds" if time_ms > 100 * now_ms else ""
        super().__init__(f"its event time, {time_ms}, is over an hour ahead of the clock, {now_ms}{unit}")


class NoMatch(Exception):
    """The reason in the dead letter of a record that has found no row in a table."""


class StateRefused(TypeError):
    """A key or value would not read back unchanged from a store. This counts as a failure of the step that used it."""


class StateTooLarge(ValueError):
    """A key's state is too large for a changelog record. This counts as a failure of the step that wrote it."""


class StoreUnreadable(OttlaError):
    """A store has a key or value that its current type cannot decode. The worker stops, regardless of ``on_error``."""

    code = "OTTLA-STORE-UNREADABLE"

    def __init__(self, store: str, what: str, error: Exception) -> None:
        super().__init__(
            f"{what} in the store {store} cannot be decoded: {error}".rstrip(".: ") + ".",
            hint=f"{REBUILD} Or go back to the type that wrote it.",
        )
        self.store = store


class SharedValueChanged(OttlaError):
    """In a test, a branch has mutated a value that it shares with other branches because it cannot be copied."""

    code = "OTTLA-SHARED-VALUE-CHANGED"

    def __init__(self, step: str) -> None:
        super().__init__(
            f"{step}, or a step behind it, changes a value in place that cannot be copied for the other branches.",
            hint="Return a new value instead.",
        )


def check_on_error(given: object) -> None:
    """Raise ConfigError unless ``given`` is valid as the option ``on_error``: an action's name or a function."""
    if given not in ACTIONS and not callable(given):
        choices = ", ".join(f'"{action}"' for action in ACTIONS)
        raise ConfigError(f"on_error is {given!r:.100}.", hint=f"Give {choices}, or a function that returns one.")
