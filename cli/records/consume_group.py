"""`ottla consume -g GROUP`: reads as a member of a consumer group, and commits records after printing them."""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from ottla.client.errors import OttlaError, RequestFailed
from ottla.protocol.error_codes import ErrorCode

from ..output import talk

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.consumer import ConsumerRecord
    from ottla.client.group_consumer import GroupConsumer

BATCH_RECORDS = 500
BATCH_WAIT_S = 0.02
LOOK_S = 0.05
PATIENCE_S = 5.0
"""A member usually gets its partitions sooner."""


class Printer(Protocol):
    """Prints records. ``full`` is set when no more are wanted."""

    full: asyncio.Event

    def print(self, record: "ConsumerRecord") -> bool:
        """Add a record to the output. Returns False if it is not wanted any more."""
        ...

    def flush(self) -> None:
        """Write the records that were added."""
        ...


async def read_as_member(
    client: "Client",
    group: str,
    wanted: Sequence[str] | str,
    start: str,
    options: Mapping[str, Any],
    printer: Printer,
    *,
    follow: bool,
) -> None:
    """Join the group and print the records of the partitions that it assigns.

    ``wanted`` is a list of topics, or a pattern for their names. ``options`` has options of the consumer. Without
    ``follow`` it ends when the lag is zero.
    """
    if isinstance(wanted, str):
        joined = client.consumer(pattern=wanted, group=group, start=start, auto_commit=False, **options)
    else:
        joined = client.consumer(wanted, group=group, start=start, auto_commit=False, **options)
    async with joined as consumer:
        reading = asyncio.ensure_future(_read_as_member(consumer, printer))
        drained = asyncio.ensure_future(_until_drained(consumer)) if not follow else asyncio.ensure_future(_for_ever())
        explaining = asyncio.ensure_future(_explain_wait(consumer, group))
        try:
            done, _ = await asyncio.wait([reading, drained], return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        except RequestFailed as error:
            if error.error is ErrorCode.OFFSET_OUT_OF_RANGE:
                error.hint = f"Stop all members, and set the group's offsets: ottla group seek {group} --to start|end"
            raise
        finally:
            for task in (reading, drained, explaining):
                task.cancel()
            await asyncio.gather(reading, drained, explaining, return_exceptions=True)


async def _explain_wait(consumer: "GroupConsumer", group: str) -> None:
    """Say why nothing is read, if the group has assigned no partitions after a while."""
    await asyncio.sleep(PATIENCE_S)
    if not consumer.assignment:
        talk(
            f"Waiting for partitions of {group}. Other members have them, or one has ended without leaving the group: "
            "it counts until its session times out, usually after 45 s. "
            "If the group has no coordinator, ottla doctor says why."
        )


async def _read_as_member(consumer: "GroupConsumer", printer: Printer) -> None:
    committing: list[asyncio.Task[None]] = []
    try:
        await _print_and_commit(consumer, printer, committing)
    except OttlaError:  # its reason, such as a deleted topic, may also have made the last commit fail
        with contextlib.suppress(OttlaError):
            await _all_settled(committing)
        raise
    except BaseException:
        await _all_settled(committing)
        raise
    await _all_settled(committing)


async def _print_and_commit(consumer: "GroupConsumer", printer: Printer, committing: list[asyncio.Task[None]]) -> None:
    async for batch in consumer.batches(BATCH_RECORDS, BATCH_WAIT_S):
        ends = {(record.topic, record.partition): record.offset + 1 for record in batch if printer.print(record)}
        printer.flush()  # before the commit, so that only printed records are committed
        committing[:] = [*(task for task in committing if not task.done()), consumer.commit_nowait(ends)]
        if printer.full.is_set():
            return


async def _all_settled(committing: Sequence[asyncio.Task[None]]) -> None:
    """Wait for all commits, also if the reading task is cancelled by the limit or Ctrl-C.

    Each commit has its own time limit. Raises the error of the last commit if it failed.
    """
    pending = set(committing)
    while pending:
        with contextlib.suppress(asyncio.CancelledError):
            _, pending = await asyncio.wait(pending)
    for task in committing[-1:]:
        task.result()


async def _until_drained(consumer: "GroupConsumer") -> None:
    """Wait until this member has partitions, and all their records are read and committed."""
    while True:
        await asyncio.sleep(LOOK_S)
        lag = consumer.lag()
        if lag and all(behind == 0 for behind in lag.values()):
            committed = await consumer.committed()
            if all(
                (committed[key] or 0) >= (consumer.position(*key) or 0) for key in lag if key in consumer.assignment
            ):
                return


async def _for_ever() -> None:
    await asyncio.Event().wait()
