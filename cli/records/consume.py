"""`ottla consume`: prints the records of topics, up to their current end or until Ctrl-C."""

import asyncio
import contextlib
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.client.cluster.grants import to_consume
from ottla.client.errors import ConfigError, OttlaError, RequestFailed, TopicNotFound
from ottla.common.command_errors import UsageProblem
from ottla.common.messages import eprint
from ottla.common.progress import Bar, progress
from ottla.common.tasks import cancel_and_wait
from ottla.protocol.error_codes import ErrorCode

from ..problems import show_problem
from ..sdk import with_client
from .positions import LastPosition, StartPosition, TimestampPosition, parse_position, parse_start
from .record_text import codec_for, record_formatter

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.consumer import Consumer, ConsumerRecord
    from ottla.client.group_consumer import GroupConsumer


# --- Consuming in a group ---------------------------------------------------------------------------------------------
# `ottla consume -g GROUP`: reads as a member of a consumer group, and commits records after printing them.

BATCH_RECORDS = 500
BATCH_WAIT_S = 0.02
POLL_S = 0.05
TIMEOUT_S = 5.0
"""After this long without partitions, a member says why it may be waiting."""


async def read_as_member(
    client: "Client",
    group: str,
    wanted: Sequence[str] | str,
    start: str,
    options: Mapping[str, Any],
    printer: "_Printer",
    *,
    follow: bool,
) -> None:
    """Join the group and print the assigned partitions' records. Without ``follow``, stop when the lag is zero.

    ``wanted`` is a list of topics, or a pattern for their names. ``options`` are passed to the consumer.
    """
    if isinstance(wanted, str):
        joined = client.consumer(pattern=wanted, group=group, start=start, auto_commit=False, **options)
    else:
        joined = client.consumer(wanted, group=group, start=start, auto_commit=False, **options)
    async with joined as consumer:
        committing: list[asyncio.Task[None]] = []
        reading = asyncio.ensure_future(_read_as_member(consumer, printer, committing))
        advancing = asyncio.ensure_future(_commit_positions(consumer, printer, committing))
        drained = asyncio.ensure_future(asyncio.Event().wait() if follow else _until_drained(consumer))
        explaining = asyncio.ensure_future(_explain_wait(consumer, group))
        try:
            done, _ = await asyncio.wait([reading, advancing, drained], return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        except RequestFailed as error:
            if error.error is ErrorCode.OFFSET_OUT_OF_RANGE:
                error.hint = (
                    "Stop all members, and set the group's offsets. start reads all that is left, and end skips "
                    f"it: ottla group seek {group} --to start|end"
                )
            raise
        finally:
            await cancel_and_wait(reading, advancing, drained, explaining)


async def _explain_wait(consumer: "GroupConsumer", group: str) -> None:
    await asyncio.sleep(TIMEOUT_S)
    if not consumer.assignment:
        eprint(
            f"Waiting for partitions of {group}. Other members have them, or one has ended without leaving the group: "
            "it counts until its session times out, usually after 45 s. "
            "If the group has no coordinator, ottla doctor shows why."
        )


async def _read_as_member(consumer: "GroupConsumer", printer: "_Printer", committing: list[asyncio.Task[None]]) -> None:
    try:
        await _print_and_commit(consumer, printer, committing)
    except OttlaError:  # its reason, such as a deleted topic, may also have made the last commit fail
        with contextlib.suppress(OttlaError):
            await _await_commits(committing)
        raise
    except BaseException:
        await _await_commits(committing)
        raise
    await _await_commits(committing)


async def _print_and_commit(
    consumer: "GroupConsumer", printer: "_Printer", committing: list[asyncio.Task[None]]
) -> None:
    from ottla.client.group_consumer import past_markers

    async for batch in consumer.batches(BATCH_RECORDS, BATCH_WAIT_S):
        ends = {(record.topic, record.partition): record.offset + 1 for record in batch if printer.print(record)}
        printer.flush()  # before the commit, so that only printed records are committed
        ends = past_markers(consumer, ends)
        committing[:] = [*(task for task in committing if not task.done()), consumer.commit_nowait(ends)]
        if printer.full.is_set():
            return


async def _commit_positions(
    consumer: "GroupConsumer", printer: "_Printer", committing: list[asyncio.Task[None]]
) -> None:
    """Keep committing the positions that have advanced without a record to print.

    A position advances past transaction markers, aborted records and compaction gaps, and when it is first set.
    """
    from ottla.client.group_consumer import finished_offsets

    while True:
        await asyncio.sleep(POLL_S)
        if printer.full.is_set() or not all(task.done() for task in committing):
            continue  # a batch that the limit has ended is unfinished, although a part of it is committed
        if offsets := finished_offsets(consumer, consumer.assignment):
            committing[:] = [consumer.commit_nowait(offsets)]


async def _await_commits(committing: Sequence[asyncio.Task[None]]) -> None:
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
        await asyncio.sleep(POLL_S)
        lag = consumer.lag()
        if lag and all(behind == 0 for behind in lag.values()):
            committed = await consumer.committed()
            if all(
                (committed[key] or 0) >= (consumer.position(*key) or 0) for key in lag if key in consumer.assignment
            ):
                return


# --- Consume ----------------------------------------------------------------------------------------------------------

FLUSH_BYTES = 1 << 16
FLUSH_S = 0.05


class ConsumeOptions(NamedTuple):
    """The options of `ottla consume`.

    ``limit`` is the number of records from all topics together. ``start`` and ``end`` are positions as in positions.py.
    ``shape`` is value, json or a format. With ``raw``, records with a schema are not shown as JSON.
    """

    topics: Sequence[str]
    limit: int | None
    partitions: Sequence[int]
    start: str
    end: str | None
    follow: bool
    shape: str
    rack: str = ""
    group: str | None = None
    pattern: str | None = None
    isolation: str = "read_committed"
    raw: bool = False
    skip_unreadable: bool = False

    def reading(self, client: "Client") -> dict[str, Any]:
        codecs = dict.fromkeys(("key", "value"), codec_for(client, self.shape, raw=self.raw))
        return {"rack": self.rack, "isolation": self.isolation, "skip_unreadable": self.skip_unreadable, **codecs}


def consume(servers: str, options: ConsumeOptions, show: "Callable[[ConsumerRecord], bytes] | None" = None) -> None:
    """Print records. Without ``options.follow``, stop at the end offsets that the partitions had at the start.

    ``show`` returns the text of a record, instead of the ``shape`` in the options.
    """
    start = parse_start(options.start)
    end = None if options.end is None else parse_position(options.end, "--to")
    if end is not None and options.follow:
        raise UsageProblem("--follow reads without end, and --to sets an end", hint="Use only one of them.")
    _check_order(options, start, end)
    if bool(options.topics) == (options.pattern is not None):
        raise UsageProblem("the command needs either topics or a --pattern", hint="Name topics, or use --pattern RE.")
    if options.group is not None:
        _check_group(options, start)
    elif options.pattern is not None and options.follow:
        _check_pattern(options, start)
    show = record_formatter(options.shape) if show is None else show
    if options.limit == 0:
        return

    async def work(client: "Client") -> None:
        shown = nullcontext(Bar()) if options.follow else progress("reading", None, beside_data=True)
        with shown as bar:
            await read(client, _Printer(show, options.limit, bar))

    async def read(client: "Client", printer: "_Printer") -> None:
        chosen = options
        if options.pattern is not None and options.group is None and not options.follow:
            chosen = options._replace(topics=await _matching(client, options.pattern))
        readers = [asyncio.ensure_future(one) for one in _readers(client, start, end, chosen, printer)]
        flushing = asyncio.ensure_future(printer.flush_forever())
        try:
            await _until_done(readers, printer, follow=options.follow)
        finally:
            await cancel_and_wait(*readers, flushing)
            printer.flush()

    with_client(servers, work, needs=to_consume(options.topics, options.group), follows=True)


def _check_order(options: ConsumeOptions, start: StartPosition, end: str | int | TimestampPosition | None) -> None:
    if isinstance(start, int) and isinstance(end, int):
        is_reversed = end < start
    elif isinstance(start, TimestampPosition) and isinstance(end, TimestampPosition):
        is_reversed = end.timestamp_ms < start.timestamp_ms
    else:
        is_reversed = (start, end) == ("latest", "earliest")
    if is_reversed:
        raise UsageProblem(
            f"--to {options.end} is before --from {options.start}, so there is nothing to read",
            hint="--from is the first record, and --to the one after the last.",
        )


def _check_pattern(options: ConsumeOptions, start: StartPosition) -> None:
    if not isinstance(start, str) or options.partitions:
        raise UsageProblem(
            "--pattern with --follow reads all partitions, from start or end",
            hint="Leave --partition out, and use --from start or --from end.",
        )


async def _matching(client: "Client", pattern: str) -> tuple[str, ...]:
    from ottla.protocol.topic_patterns import BadPattern

    try:
        found = await client.cluster.matching(pattern)
    except BadPattern as bad:
        raise ConfigError(f"--pattern: {bad}.") from bad
    if not found:
        raise TopicNotFound(f"no topic has a name that matches {pattern!r}.", hint="List all topics: ottla topic ls")
    return found


def _check_group(options: ConsumeOptions, start: StartPosition) -> None:
    if not isinstance(start, str):
        raise UsageProblem(
            "with --group, --from can only be start or end, for partitions without a committed offset",
            hint="To let the group skip or repeat records, use ottla group seek.",
        )
    if options.partitions or options.end is not None:
        raise UsageProblem(
            "--partition and --to do not work with --group, because the group assigns the partitions",
            hint="Leave them out, or leave out --group.",
        )


DELETED = "OTTLA-UNKNOWN-TOPIC-ID"
TOPICS_AT_ONCE = 32
"""Each topic has a consumer of its own. Thousands of them at once would time out behind each other's requests."""


def _readers(
    client: "Client",
    start: StartPosition,
    end: "str | int | TimestampPosition | None",
    options: ConsumeOptions,
    printer: "_Printer",
) -> "list[Coroutine[Any, Any, None]]":
    if options.group is None and options.pattern is not None and options.follow:
        return [_follow_pattern(client, options.pattern, str(start), options.reading(client), printer)]
    if options.group is None:
        unread = iter(options.topics)

        async def read_next_topics() -> None:
            deleted: list[str] = []
            for topic in unread:
                try:
                    await _read(client, topic, start, end, options, printer)
                except TopicNotFound as error:
                    has_matched = options.pattern is not None and not options.partitions  # so it has existed
                    if options.follow or not (has_matched or error.code == DELETED):
                        raise
                    deleted.append(topic)
            if deleted:
                raise TopicNotFound(" ".join(f"the topic {name} was deleted." for name in deleted), code=DELETED)

        at_once = len(options.topics) if options.follow else min(len(options.topics), TOPICS_AT_ONCE)
        return [read_next_topics() for _ in range(at_once)]

    wanted = options.topics if options.pattern is None else options.pattern
    return [
        read_as_member(
            client, options.group, wanted, str(start), options.reading(client), printer, follow=options.follow
        )
    ]


async def _follow_pattern(
    client: "Client", pattern: str, start: str, reading: dict[str, Any], printer: "_Printer"
) -> None:
    async with client.consumer(pattern=pattern, start=start, **reading) as consumer:
        async for record in consumer:
            printer.print(record)
            if printer.full.is_set():
                return


async def _until_done(readers: "Sequence[asyncio.Future[None]]", printer: "_Printer", *, follow: bool) -> None:
    """Wait until all readers have ended or the record limit is reached. Raises the error of any reader that fails.

    If one of several topics is deleted, the others are still read. That error is raised at the end, or printed at once
    with ``follow``, which has no end.
    """
    deleted: OttlaError | None = None
    full: asyncio.Future[Any] = asyncio.ensure_future(printer.full.wait())
    try:
        waiting: set[asyncio.Future[Any]] = set(readers)
        while waiting and not printer.full.is_set():
            done, _ = await asyncio.wait([*waiting, full], return_when=asyncio.FIRST_COMPLETED)
            waiting -= done
            for reader in done.intersection(readers):
                try:
                    reader.result()
                except TopicNotFound as error:
                    if deleted is not None and not follow:
                        eprint(show_problem(deleted))
                    if not waiting or error.code != DELETED:
                        raise
                    deleted = error
                    if follow:
                        eprint(show_problem(error))
        if deleted is not None and not follow:
            raise deleted
    finally:
        full.cancel()


async def _read(
    client: "Client",
    topic: str,
    start: StartPosition,
    end: str | int | TimestampPosition | None,
    options: ConsumeOptions,
    printer: "_Printer",
) -> None:
    partitions = tuple(options.partitions) or None
    begin = start if isinstance(start, str) else "earliest"
    async with client.consumer(topic, start=begin, partitions=partitions, **options.reading(client)) as consumer:
        if isinstance(start, TimestampPosition):
            await consumer.seek_to_time(start.timestamp_ms)
        if isinstance(start, int):
            await _begin_at(consumer, start)
        ends = {} if options.follow else await _ends(consumer, end)
        if isinstance(start, LastPosition):
            await _print_last(consumer, start.records, ends, printer)
            if printer.full.is_set() or not options.follow:
                return
        if printer.bar.drawn:
            printer.bar.expect(await _left(consumer, ends, options.limit))
        async for record in consumer if options.follow else consumer.read_to_end(ends):
            printer.print(record)
            if printer.full.is_set():
                return


async def _begin_at(consumer: "Consumer", start: int) -> None:
    """Seek to the offset ``start`` in every partition, or to the nearest end of the log if it is out of range."""
    begins, ends = await consumer.beginning_offsets(), await consumer.end_offsets()
    for number, begin in sorted(begins.items()):
        if start < begin:
            eprint(f"{consumer.topic}-{number} begins at offset {begin}: the records before it were deleted.")
        await consumer.seek(consumer.topic, number, max(begin, min(start, ends[number])))


async def _print_last(consumer: "Consumer", count: int, ends: dict[int, int], printer: "_Printer") -> None:
    """Print the last records in the order of their timestamps. The consumer continues after them."""
    from ottla.client.consume.last_records import in_time_order

    await consumer.seek_to_last(count)
    for record in in_time_order([record async for record in consumer.read_to_end(ends)]):
        printer.print(record)


async def _ends(consumer: "Consumer", end: str | int | TimestampPosition | None) -> dict[int, int]:
    """Return the offsets to stop at. Partitions that are read to their end are left out."""
    if end is None or end == "latest":
        return {}
    if isinstance(end, TimestampPosition):
        found = await consumer.offsets_for_times(dict.fromkeys(consumer.partitions, end.timestamp_ms))
        return {number: offset for number, offset in found.items() if offset is not None}
    if isinstance(end, int):
        return dict.fromkeys(consumer.partitions, end)
    return await consumer.beginning_offsets()


async def _left(consumer: "Consumer", ends: dict[int, int], limit: int | None) -> int:
    """Estimate how many records are left to read, for the progress bar."""
    begins, last = await consumer.beginning_offsets(), await consumer.end_offsets()
    left = 0
    for number, end in last.items():
        begin = max(begins[number], consumer.position(number) or 0)
        left += max(0, min(end, ends.get(number, end)) - begin)
    return left if limit is None else min(left, limit)


class _Printer:
    """Collects the printed records and writes them together, since a write for each would be slow.

    ``full`` is set when the limit is reached, or when standard output cannot be written.
    """

    def __init__(self, show: "Callable[[ConsumerRecord], bytes]", limit: int | None, bar: Bar) -> None:
        self.full = asyncio.Event()
        self.bar = bar
        self._show = show
        self._left = limit
        self._parts: list[bytes] = []
        self._size = 0
        self._failure: OSError | None = None  # of a write in the background

    def print(self, record: "ConsumerRecord") -> bool:
        """Add a record to the output. Returns False, and drops it, once the limit is reached or a write has failed."""
        if self.full.is_set():
            return False
        text = self._show(record)
        self._parts.append(text)
        self._size += len(text)
        self.bar.advance()
        if self._size >= FLUSH_BYTES:
            self.flush()
        if self._left is not None:
            self._left -= 1
            if self._left <= 0:
                self.full.set()
        return True

    def flush(self) -> None:
        """Write the collected records. Raises OSError, such as BrokenPipeError if the output's reader has ended."""
        if self._failure is not None:
            raise self._failure
        parts, self._parts, self._size = self._parts, [], 0
        if parts:
            sys.stdout.buffer.write(b"".join(parts))
            sys.stdout.buffer.flush()

    async def flush_forever(self) -> None:
        """Write the collected records at short intervals, so that none waits for the buffer to fill."""
        while True:
            await asyncio.sleep(FLUSH_S)
            try:
                self.flush()
            except OSError as error:
                self._failure = error
                self.full.set()
                return
