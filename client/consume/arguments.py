"""Checks of the arguments that a program passes to consumers. Each check raises ConfigError."""

import math
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from ottla.common.durations import seconds_from_zero
from ottla.log.model import TopicPartition

from ..cluster.limits import OFFSET_MAX, SECONDS_MAX
from ..errors import ConfigError


def is_whole(number: Any) -> bool:
    """Return whether the value is an int, but not a bool."""
    return isinstance(number, int) and not isinstance(number, bool)


def check_offset(offset: Any) -> None:
    """Raise ConfigError unless ``offset`` is an int from 0 to 2**63 - 1."""
    if not is_whole(offset):
        raise ConfigError(f"offset is {offset!r:.100}.", hint="Give a whole number.")
    if not 0 <= offset <= OFFSET_MAX:
        raise ConfigError(f"offset is {offset!r:.100}.", hint="Offsets begin at 0 and have 63 bits.")


def check_ends(ends: Any) -> None:
    """Check the mapping from partitions to end offsets that ``read_to_end`` accepts."""
    if ends is not None and not (isinstance(ends, Mapping) and all(map(is_whole, ends.values()))):
        raise ConfigError(f"ends is {ends!r:.100}.", hint="Give a mapping from partition numbers to offsets.")


def check_times(timestamps_ms: Any) -> None:
    """Check a mapping from partitions to timestamps."""
    if not isinstance(timestamps_ms, Mapping):
        raise ConfigError(
            f"timestamps_ms is {timestamps_ms!r:.100}.", hint="Give a mapping from partitions to timestamps."
        )
    for timestamp_ms in timestamps_ms.values():
        check_time(timestamp_ms)


def check_time(timestamp_ms: Any) -> None:
    """Raise ConfigError unless the timestamp is an integer that fits in 64 bits."""
    if not is_whole(timestamp_ms) or not -OFFSET_MAX <= timestamp_ms <= OFFSET_MAX:
        raise ConfigError(f"a timestamp is {timestamp_ms!r:.100}.", hint="Give whole milliseconds since 1970.")


def check_number(name: str, value: Any) -> None:
    """Raise ConfigError unless ``value`` is a finite, positive number."""
    if not isinstance(value, int | float) or isinstance(value, bool) or not 0 < value < math.inf:
        raise ConfigError(f"{name} is {value!r:.100}.", hint="Give a number above 0.")


def check_whole(name: str, value: Any) -> None:
    """Raise ConfigError unless ``value`` is a positive int."""
    if not is_whole(value) or value <= 0:
        raise ConfigError(f"{name} is {value!r:.100}.", hint="Give a whole number above 0.")


def check_integer(name: str, value: Any) -> None:
    """Check that the value is an int. The broker checks its range."""
    if not is_whole(value):
        raise ConfigError(f"{name} is {value!r:.100}.", hint="Give a whole number.")


def check_producer(producer: Any) -> None:
    """Raise ConfigError unless ``producer`` is a valid producer id: an int from 0 to 2**63 - 1."""
    if not is_whole(producer) or not 0 <= producer < 1 << 63:
        raise ConfigError(f"producer is {producer!r:.100}.", hint="Give a producer id, as `ottla txn ls` shows it.")


def check_count(count: Any) -> None:
    """Raise ConfigError unless ``count`` is a non-negative int."""
    if not is_whole(count) or count < 0:
        raise ConfigError(f"count is {count!r:.100}.", hint="Give a whole number, 0 or more.")


def check_limit(limit: Any, what: str) -> None:
    """Raise ConfigError unless ``limit`` is None or a positive int. ``what`` is what it counts, such as "jobs"."""
    if limit is not None and (type(limit) is not int or limit < 1):
        raise ConfigError(f"limit is {limit!r:.100}.", hint=f"Give a number of {what} from 1.")


def check_timeout(name: str, seconds: float) -> None:
    """Raise ConfigError if a timeout is too long for a request, which has 32 bits for its milliseconds."""
    if seconds > SECONDS_MAX:
        raise ConfigError(f"{name} is {seconds}.", hint=f"The maximum is {SECONDS_MAX}, i.e. 24 days.")


def check_flag(name: str, value: Any) -> None:
    """Raise ConfigError unless ``value`` is a bool."""
    if not isinstance(value, bool):
        raise ConfigError(f"{name} is {value!r:.100}.", hint="Give True or False.")


def check_batches(max_records: Any, max_wait: Any) -> float:
    """Check the arguments of ``batches``. Returns ``max_wait`` in seconds."""
    check_whole("max_records", max_records)
    return seconds_from_zero("max_wait", max_wait)


def pair(key: Any) -> TopicPartition:
    """Convert a (topic, number) pair to a TopicPartition."""
    if isinstance(key, tuple | list) and len(key) == 2:
        topic, number = key
        if isinstance(topic, str) and is_whole(number):
            return TopicPartition(topic, number)
    raise ConfigError(f"a partition is {key!r:.100}.", hint='Give a pair of topic and number: ("orders", 0).')


def by_pair(what: str, given: Any) -> dict[TopicPartition, Any]:
    """Convert the keys of a mapping from (topic, number) pairs to TopicPartitions."""
    if not isinstance(given, Mapping):
        raise ConfigError(f"{what} are {given!r:.100}.", hint="Give a mapping with keys of (topic, partition).")
    return {pair(key): value for key, value in given.items()}


def checked_offsets(offsets: Any) -> dict[TopicPartition, int]:
    """Validate a mapping from (topic, number) pairs to offsets, and return it with TopicPartitions as keys."""
    given = by_pair("offsets", offsets)
    for offset in given.values():
        check_offset(offset)
    return given


def chosen_partitions(numbers: Any) -> tuple[int, ...] | None:
    """Check and deduplicate a topic's partition numbers. None stands for all partitions."""
    if numbers is None:
        return None
    found = tuple(numbers) if isinstance(numbers, Iterable) else ()
    if not found or not all(map(is_whole, found)):
        raise ConfigError(f"partitions are {numbers!r:.100}.", hint="Give one or more numbers, or None for all.")
    return tuple(dict.fromkeys(found))


def chosen_topics(topics: Any) -> tuple[str, ...]:
    """Return one or several topic names as a tuple. Raises ConfigError for no names, duplicates or other types."""
    found = (topics,) if isinstance(topics, str) else tuple(topics) if isinstance(topics, Iterable) else ()
    if not found or not all(isinstance(topic, str) for topic in found) or len(set(found)) < len(found):
        raise ConfigError(f"the topics are {topics!r:.100}.", hint="Name one or more topics, each once.")
    return found


def chosen_functions(name: str, functions: Any) -> tuple[Callable[..., Any], ...]:
    """Return the functions as a tuple. Raises ConfigError unless the argument is an iterable of callables."""
    found = tuple(functions) if isinstance(functions, Iterable) else (None,)
    if not all(map(callable, found)):
        raise ConfigError(f"{name} are {functions!r:.100}.", hint="Give a list of functions.")
    return found


def check_function(name: str, function: Any) -> None:
    """Raise ConfigError unless ``function`` is callable or None."""
    if function is not None and not callable(function):
        raise ConfigError(f"{name} is {function!r:.100}.", hint="Give a function or a coroutine function.")
