"""Validates the options of DSL methods, builds step factories from them, and tracks a stream's key and value types."""

import inspect
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, TypedDict

from ottla.client import Codec, ConfigError
from ottla.client.spi.handlers import RetryPolicy, delay_range_s
from ottla.common.durations import Duration, seconds_of
from ottla.common.tasks import is_async

from ..errors import OnError, check_on_error
from ..state.codecs import BYTES
from ..state.steps import Fold
from ..steps.calls import Calling, CallStep
from ..steps.plain import StepOperation
from ..steps.step import Step, TaskContext

CONCURRENCY = 100
CONCURRENCY_MAX = 10_000
ATTEMPTS_MAX = 100
RETRY_S = 0.1, 10.0
"""The first and the longest delay between attempts. They are shorter than a queue's, since the commit waits."""


class StepOptions(TypedDict, total=False):
    """The options of every step with a function.

    * ``name``: for errors, metrics and dead letters. The default is the function's name.
    * ``on_error``: "stop", "skip", "dead_letter" or a function that chooses one. The default is the application's.
    * ``concurrency``: for asynchronous functions, how many calls run at once for each partition. The default is 100.
    * ``threads``: call a blocking plain function in a pool of that many threads.
    * ``timeout``: for asynchronous functions and ``threads``, the time limit of an attempt.
    * ``attempts``, ``retry``: for these functions, how often a failed call is made in all, and the first and the
      longest delay, by default ``("100ms", "10s")``. Without ``attempts``, only raising Retry repeats a call.
    """

    name: str
    on_error: OnError
    concurrency: int
    threads: int
    timeout: Duration
    attempts: int
    retry: tuple[Duration, Duration]


def step_name(operation: StepOperation, function: Any, options: StepOptions) -> str:
    """Return a step's name: the option ``name``, or else the operation followed by the name of its function."""
    given = options.get("name")
    if given is not None:
        return str(given)
    called = getattr(function, "__qualname__", type(function).__qualname__).rpartition("<locals>.")[2]
    return operation.name if called == "<lambda>" else f"{operation.name} {called}"


def step_maker(operation: StepOperation, function: Any, options: StepOptions) -> Callable[[str, TaskContext], Step]:
    """Validate a step's options, and return a factory that creates the step for each task. Raises ConfigError."""
    _check(operation.name, function, options, set(StepOptions.__annotations__))
    on_error, threads = options.get("on_error"), options.get("threads")
    waits = is_async(function)
    if waits and threads is not None:
        raise ConfigError("threads is for plain functions.", hint="Leave it out; concurrency limits the calls at once.")
    given = [name for name in ("concurrency", "timeout", "attempts", "retry") if name in options]
    if given and not waits and threads is None and not _may_wait(function):
        raise ConfigError(
            f"{given[0]} is for functions that wait.", hint="Write the function with async def, or give threads=N."
        )
    concurrency = options.get("concurrency", CONCURRENCY) if threads is None else threads
    if type(concurrency) is not int or not 1 <= concurrency <= CONCURRENCY_MAX:
        flag = "concurrency" if threads is None else "threads"
        raise ConfigError(f"{flag} is {concurrency!r:.100}.", hint=f"Give a number from 1 to {CONCURRENCY_MAX}.")
    timeout, attempts = options.get("timeout"), options.get("attempts")
    if attempts is not None and (type(attempts) is not int or not 1 <= attempts <= ATTEMPTS_MAX):
        raise ConfigError(f"attempts is {attempts!r:.100}.", hint=f"Give a number from 1 to {ATTEMPTS_MAX}.")
    retries = RetryPolicy(attempts, delay_range_s("retry", options.get("retry", RETRY_S)))
    timeout_s = None if timeout is None else seconds_of("timeout", timeout)
    return partial(
        CallStep,
        operation=operation,
        calling=Calling(function, operation.finish, threads, timeout_s, retries),
        waits=waits or threads is not None or bool(given),
        concurrency=concurrency,
        on_error=on_error,
    )


def on_error_with_store(what: str, function: Any, options: StepOptions) -> OnError | None:
    """Check the options of a step with a store, and return its ``on_error``. Raises ConfigError."""
    _check(what, function, options, {"name", "on_error"})
    if is_async(function):
        raise ConfigError(f"{what} needs a plain function for its store.", hint="Wait in a map before this step.")
    return options.get("on_error")


def _check(what: str, function: Any, options: StepOptions, known: set[str]) -> None:
    if unknown := set(options) - known:
        raise ConfigError(f"{what} has no option {min(unknown)}.", hint=f"It has {', '.join(sorted(known))}.")
    if not callable(function):
        raise ConfigError(f"{what} got {function!r:.100}, which is not a function.")
    if (on_error := options.get("on_error")) is not None:
        check_on_error(on_error)


def _may_wait(function: Any) -> bool:
    """Return whether a function that is not ``async`` may still return an awaitable.

    Lambdas, partials, callable objects and decorated ``async`` functions often just wrap one that does.
    """
    is_named = inspect.isroutine(function) or inspect.isclass(function)
    return not is_named or function.__name__ == "<lambda>" or is_async(inspect.unwrap(function))


# --- types of keys and values -----------------------------------------------------------------------------------------

UNKNOWN: Any = object()
"""The codec of keys or values whose type was not given."""


class StreamTypes(NamedTuple):
    """The known types of a stream's keys and values.

    ``topic`` is the topic that the records were read from, as long as they are still partitioned by their keys. It is
    None after a step that may change keys; a store then needs a repartition topic. A codec of None is for bytes.
    """

    topic: str | None = None
    key: Codec[Any] | None = UNKNOWN
    value: Codec[Any] | None = UNKNOWN


class Inferred(NamedTuple):
    """A codec for an aggregation's results that Ottla has inferred, because the application declared none."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


def inferred(fold: Fold) -> Codec[Any]:
    """Return the codec of an aggregation's results, so that the program need not declare it for later stores."""
    codec = fold.result_codec or fold.codec or BYTES
    return Inferred(codec.encode, codec.decode)
