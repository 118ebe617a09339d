"""Runs the housekeeping of a log to its end at once, over a storage that crashes."""

from collections.abc import Callable, Coroutine
from typing import Any

from ottla.broker.cleaning.log_cleaner import LogCleaner, LogCleanerSettings, RunBlocking
from ottla.common.randomness import RandomSource
from ottla.log.batch.batch_format import Record
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.directory.manager import LogManager
from ottla.log.model import Offset
from ottla.log.partition.partition_log import PartitionLog
from tests.log.builders import DATA, HandClock
from tests.simulation.crashing_storage import CrashingStorage, SeededRandomSource


async def inline[T](call: Callable[[], T]) -> T:
    return call()


def drive[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that waits for nothing except its turn."""
    while True:
        try:
            coroutine.send(None)
        except StopIteration as done:
            return done.value  # type: ignore[no-any-return]


def manager_of(storage: CrashingStorage, clock: HandClock | None = None) -> LogManager:
    return LogManager(storage, DATA, clock or HandClock(), SeededRandomSource(), reserve_bytes=0)


def log_cleaner_of(
    manager: LogManager,
    storage: CrashingStorage,
    high_watermark: Callable[[PartitionLog], Offset | None],
    clock: HandClock | None = None,
    *,
    memory_bytes: int = 1 << 20,
    rng: RandomSource | None = None,
    run_blocking: RunBlocking = inline,
    must_rest: Callable[[], bool] = lambda: False,
    make_room: Callable[[], None] = lambda: None,
) -> LogCleaner:
    return LogCleaner(
        logs=manager,
        storage=storage,
        clock=clock or HandClock(),
        rng=rng or SeededRandomSource(),
        high_watermark=high_watermark,
        run_blocking=run_blocking,
        settings=LogCleanerSettings(dedupe_buffer_bytes=memory_bytes),
        must_rest=must_rest,
        free_space=make_room,
    )


def batches_of(data: bytes) -> list[RecordBatch]:
    return list(batches_in(data))


def records_of(data: bytes) -> list[Record]:
    return [record for batch in batches_in(data) for record in batch.records()]
