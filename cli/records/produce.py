"""`ottla produce`: sends each line of standard input as a record, or whole files."""

import asyncio
import os
import stat
import sys
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.client.cluster.grants import Need, to_produce
from ottla.client.errors import BufferFull, OttlaError, RecordTooLarge, RequestFailed
from ottla.common.command_errors import UsageProblem
from ottla.common.messages import counted, eprint
from ottla.common.progress import Bar, progress
from ottla.common.reasons import Reason
from ottla.protocol.error_codes import ErrorCode

from ..sdk import with_client
from .input_records import (
    BadPart,
    FileReader,
    InputLines,
    InputRecord,
    JsonReader,
    RecordParser,
    TextReader,
    check_file,
    file_parts,
    name_of,
    open_inputs,
    read_chunks,
)
from .record_text import TextRecord, key_separator, merge_headers, parse_header, typed_bytes
from .schema_records import InputEncoder, input_encoder

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.producer import Producer, RecordFuture
    from ottla.client.schemas.topic_formats import TopicFormats
    from ottla.client.transaction import Transaction
    from ottla.common.clock import Clock


# --- Sending ----------------------------------------------------------------------------------------------------------
# Sends the records of the input of `ottla produce`, through a producer or in a transaction.

PROGRESS_S = 0.2


class ProduceInput(NamedTuple):
    """An open input file or pipe, and the function that creates a parser for it."""

    descriptor: int
    make_reader: Callable[[], RecordParser]


_Sent = tuple["asyncio.Future[Any]", RecordParser, int, int, int, int]
"""Records that wait for one acknowledgement: their reader, first and last line, count and size in bytes.

A plain tuple is the fastest.
"""


def _add_location(error: OttlaError, reader: RecordParser, first: int, last: int) -> None:
    if isinstance(error, RecordTooLarge) or error.reason is Reason.NO_SUCH_PARTITION:
        location = reader.location(first) if first == last else f"{reader.location(first)} to {last}"
        error.args = (f"{location}: {error.args[0]}", *error.args[1:])


class _Sender[TargetT: "Producer | Transaction"]:
    """Reads the input and sends its records, through a producer or in a transaction."""

    sends_parts = True  # whether the records before a bad one are sent

    def __init__(
        self,
        target: TargetT,
        options: "ProduceOptions",
        fixed: tuple[tuple[str, bytes], ...],
        clock: "Clock",
        bar: Bar | None = None,
        encoder: InputEncoder | None = None,
    ) -> None:
        self._target = target
        self._options = options
        self._fixed = fixed
        self._encoder = encoder  # which also sets the key
        self._key = None if options.key is None or encoder is not None else typed_bytes(options.key)
        self._clock = clock
        self._bar = bar or Bar()
        self._read = 0
        self._started_s = clock.monotonic()
        self._shown_s = self._started_s
        self._waiting: deque[_Sent] = deque()
        self.stored = 0
        self.stored_bytes = 0

    async def _send_input(self, descriptor: int, reader: RecordParser) -> None:
        async for chunk in read_chunks(descriptor):
            await self._send_part(partial(reader.receive, chunk), reader)
            self._read += len(chunk)
            self._collect_acknowledged()
        await self._send_part(reader.end, reader)

    async def _send_part(self, read: Callable[[], Iterable[InputRecord]], reader: RecordParser) -> None:
        """Parse a chunk of the input with ``read``, and send its records. Raises BadInputRecord.

        If sending has already begun, the records before a bad one are still sent, so that the user can resume there.
        """
        try:
            records = read() if self._encoder is None else await self._encoder.read(read, reader)
        except BadPart as error:
            if self.sends_parts and (self._waiting or self.stored):
                await self._send(error.before, reader)
                error.hint = f"Those before it were sent. Correct it, and send from there on. {error.hint}".rstrip()
            raise
        await self._send(records, reader)

    async def _send(self, records: Iterable[InputRecord], reader: RecordParser) -> None:
        """Send records one by one. Waits only while the producer's buffer is full."""
        for record, line, size in records:
            while True:
                try:
                    self._waiting.append((self._send_nowait(record), reader, line, line, 1, size))
                    break
                except BufferFull:
                    await self._wait_for_capacity()
                except OttlaError as error:
                    _add_location(error, reader, line, line)
                    raise

    def _send_nowait(self, record: TextRecord) -> "RecordFuture":
        value, key, headers, partition, timestamp_ms, _, _ = record
        return self._target.send_nowait(
            self._options.topic,
            value,
            key if self._key is None else self._key,
            merge_headers(self._fixed, headers) if self._fixed else headers,
            partition if self._options.partition is None else self._options.partition,
            timestamp_ms,
        )

    async def _wait_for_capacity(self) -> None:
        if self._waiting:
            await asyncio.wait([self._waiting[0][0]])
        self._collect_acknowledged()

    def _collect_acknowledged(self) -> None:
        """Count and forget the acknowledged records. Raises the first refused record's error."""
        waiting = self._waiting
        while waiting and waiting[0][0].done():
            future, reader, first, last, count, size = waiting.popleft()
            try:
                future.result()
            except OttlaError as error:
                _add_location(error, reader, first, last)
                raise
            self.stored += count
            self.stored_bytes += size
        now_s = self._clock.monotonic()
        if self._bar.drawn and now_s - self._shown_s >= PROGRESS_S:
            self._shown_s = now_s
            self._bar.to(self._read, note=self._summary())

    def _summary(self) -> str:
        seconds = max(self._clock.monotonic() - self._started_s, 1e-6)
        rate, megabytes = self.stored / seconds, self.stored_bytes / 1e6 / seconds
        return f"{counted(self.stored, 'record')} in {seconds:.1f} s ({rate:,.0f}/s, {megabytes:.1f} MB/s)"


class InputSender(_Sender["Producer"]):
    """Sends the records of the input, and counts those that are acknowledged."""

    async def send_all(self, inputs: Sequence[ProduceInput]) -> None:
        """Send every record of the inputs, and print a summary, also after an error."""
        try:
            for one in inputs:
                await self._send_input(one.descriptor, one.make_reader())
            await self._target.flush()
            self._collect_acknowledged()
        finally:
            await self._target.close(timeout_s=None if sys.exc_info()[0] is None else 5.0)
            self._count_stored()
            self._bar.end()
            eprint(self._summary())

    async def _send(self, records: Iterable[InputRecord], reader: RecordParser) -> None:
        """Send records. Once one is acknowledged, lines of text take the faster bulk path ``send_columns_nowait``.

        Until a record is stored, the topic's limits may be unknown. The bulk path would then accept all the lines, and
        later fail all of them because of one bad record.
        """
        if not (isinstance(records, InputLines) and self.stored and await self._send_columns(records, reader)):
            await super()._send(records, reader)

    async def _send_columns(self, part: InputLines, reader: RecordParser) -> bool:
        """Send all lines in one bulk call. Returns False, with nothing sent, if there are none or one is refused."""
        count = len(part.values)
        if not count:
            return False
        keys = [self._key] * count if self._key is not None else None if part.keys.count(None) == count else part.keys
        headers = [self._fixed] * count if self._fixed else None
        while True:
            try:
                future = self._target.send_columns_nowait(
                    self._options.topic, part.values, keys, headers, self._options.partition
                )
                break
            except BufferFull:
                await self._wait_for_capacity()
            except OttlaError:  # one by one, the bad record is named, and those before it are sent
                return False
        self._waiting.append((future, reader, part.numbers[0], part.numbers[-1], count, sum(map(len, part.lines))))
        return True

    def _count_stored(self) -> None:
        """Bring the counts up to date after the producer has closed. Further errors are not raised."""
        self.stored = self._target.metrics().records_acknowledged  # a failed future may have some stored records
        for future, *_, size in self._waiting:
            if future.done() and not future.cancelled() and future.exception() is None:
                self.stored_bytes += size


class TransactionalInputSender(_Sender["Transaction"]):
    """Sends the records of the input in one transaction, and counts them only if the transaction commits."""

    sends_parts = False

    async def send_all(self, inputs: Sequence[ProduceInput]) -> None:
        """Send every record and commit, then print a summary. After any error, the summary reports 0 records."""
        try:
            async with self._target:
                for one in inputs:
                    await self._send_input(one.descriptor, one.make_reader())
                await self._target.flush()
                self._collect_acknowledged()
        except BaseException:
            self.stored = self.stored_bytes = 0
            raise
        finally:
            self._bar.end()
            eprint(self._summary())


# --- The command ------------------------------------------------------------------------------------------------------

TRANSACTION_S_MAX = 86_400.0
"""The highest value of ``transaction.max.timeout.ms``."""


class ProduceOptions(NamedTuple):
    """The options of `ottla produce`.

    ``separator`` splits a line into key and value; ``key`` is a fixed key for all records. ``headers`` are NAME=VALUE.
    With ``as_json`` each line is a JSON object. ``files`` are sent instead of standard input, one record each.
    ``transaction`` is a transactional id, with which readers get all records or none. Unless ``raw``, JSON is encoded
    if the topic's records have a schema. With ``by_schema``, values are encoded in any case.
    """

    topic: str
    separator: str | None
    headers: Sequence[str]
    partition: int | None
    acks: str
    compression: str
    as_json: bool
    key: str | None = None
    files: Sequence[str] = ()
    transaction: str | None = None
    by_schema: bool = False
    delay_s: float | None = None  # of jobs
    raw: bool = False
    partitioner: str | None = None  # "murmur2" or "crc32"; None follows the topic's keys


def produce(servers: str, options: ProduceOptions) -> None:
    """Send all records, and report their number and rate on standard error. Raises the first refused record's error."""
    _check(options)
    fixed = tuple(parse_header(header) for header in options.headers)
    with open_inputs(options.files) as descriptors:
        inputs = [ProduceInput(descriptor, _reader_for(options, name_of(descriptor))) for descriptor in descriptors]
        if options.as_json:
            for each in inputs:
                check_file(each.descriptor, each.make_reader())

        async def work(client: "Client") -> None:
            from ottla.client.schemas.topic_formats import TopicFormats

            formats = TopicFormats(client)
            encoder = await _encoder(formats, options, inputs)
            partitioner = await _partitioner(formats, options)
            headers = (*fixed, *_delay_header(client, options.delay_s))
            with _bar(descriptors) as bar:
                await _send(client, options, headers, bar, inputs, encoder, partitioner)
            if encoder is not None and not options.by_schema:
                encoder.report()

        with_client(servers, work, needs=_needs(options), follows=True)


def _needs(options: ProduceOptions) -> list[Need]:
    transaction = [Need("write", "transactional-id", options.transaction)] if options.transaction else []
    return [*to_produce(options.topic), *transaction]


async def _partitioner(formats: "TopicFormats", options: ProduceOptions) -> Callable[[bytes, int], int]:
    """Return the chosen partitioner, or else one that puts each key where the topic's records imply."""
    from ottla.client.produce.partitioner import crc32_partition, partition_for_key

    if options.partitioner is not None:
        return crc32_partition if options.partitioner == "crc32" else partition_for_key
    has_keys = options.as_json or options.key is not None or options.separator is not None
    if not has_keys or options.partition is not None:
        return partition_for_key
    placement = await formats.placement(options.topic)
    if not placement.crc32_keys:
        return partition_for_key
    eprint(f"Keys of {options.topic} are partitioned by CRC-32, as librdkafka does. Their records follow them.")
    return placement.partition_of


async def _encoder(
    formats: "TopicFormats", options: ProduceOptions, inputs: Sequence[ProduceInput]
) -> InputEncoder | None:
    """Return the encoder that the topic needs, if any, once it has accepted all records of the input files."""
    key = None if options.key is None else typed_bytes(options.key)
    encoder = None if options.raw else await input_encoder(formats, options.topic, key, by_schema=options.by_schema)
    if encoder is None:
        return None
    for each in inputs:
        reader = each.make_reader()
        for read in file_parts(each.descriptor, reader):
            await encoder.read(read, reader)
            await asyncio.sleep(0)
    return encoder


async def _send(
    client: "Client",
    options: ProduceOptions,
    fixed: tuple[tuple[str, bytes], ...],
    bar: Bar,
    inputs: Sequence[ProduceInput],
    encoder: InputEncoder | None,
    partitioner: Callable[[bytes, int], int],
) -> InputSender | TransactionalInputSender:
    from ottla.client.producer import report_failures_elsewhere

    shared: dict[str, Any] = {"compression": options.compression, "partitioner": partitioner}
    if options.transaction is None:
        async with client.producer(acks=options.acks, **shared) as producer:
            report_failures_elsewhere(producer)
            sending = InputSender(producer, options, fixed, client.cluster.clock, bar, encoder)
            await sending.send_all(inputs)
            return sending
    timeout_s = await _longest_transaction_s(client, options.transaction)  # it is open until the input ends
    transaction = client.transaction(options.transaction, timeout_s=timeout_s, **shared)
    together = TransactionalInputSender(transaction, options, fixed, client.cluster.clock, bar, encoder)
    await together.send_all(inputs)
    return together


async def _longest_transaction_s(client: "Client", transactional_id: str) -> float:
    """Return the longest transaction timeout that the coordinator accepts, up to TRANSACTION_S_MAX.

    The limit is taken from the error for an excessive timeout, because reading the setting needs a cluster permission.
    """
    try:
        async with client.transaction(transactional_id, timeout_s=TRANSACTION_S_MAX):
            return TRANSACTION_S_MAX
    except RequestFailed as error:
        if error.reason is not Reason.TIMEOUT_TOO_LONG:
            raise
        return int(error.facts["limit_ms"]) / 1000


def _delay_header(client: "Client", delay_s: float | None) -> list[tuple[str, bytes]]:
    from ottla.protocol.jobs import DELIVER_AT

    return [] if delay_s is None else [(DELIVER_AT, b"%d" % (client.cluster.time.now_ms() + int(delay_s * 1000)))]


def _check(options: ProduceOptions) -> None:
    from ottla.protocol.topic_names import topic_name_error

    if (reason := topic_name_error(options.topic)) is not None:  # also if the input has no records
        raise RequestFailed(ErrorCode.INVALID_TOPIC_EXCEPTION, reason)
    if options.files and (options.as_json or options.separator is not None):
        raise UsageProblem(
            "--file sends whole files, and -k and --json read lines", hint="Leave -k and --json out, or use < FILE."
        )
    if options.raw and options.by_schema:
        raise UsageProblem("--schema encodes the input, and --raw does not", hint="Use only one of them.")
    if options.transaction is not None and options.acks != "all":
        raise UsageProblem("a transaction needs all in-sync replicas", hint="Leave --acks out.")
    if options.key is not None and options.separator is not None:
        raise UsageProblem(
            "--key is the key of all records, and -k reads a key from each", hint="Use only one of them."
        )


def _reader_for(options: ProduceOptions, name: str) -> Callable[[], RecordParser]:
    if options.files:
        return partial(FileReader, name)
    return partial(JsonReader, name) if options.as_json else partial(TextReader, key_separator(options.separator), name)


def _bar(descriptors: Sequence[int]) -> "AbstractContextManager[Bar]":
    if any(map(os.isatty, descriptors)):
        return nullcontext(Bar())
    found = [os.fstat(descriptor) for descriptor in descriptors]
    total = sum(one.st_size for one in found) if all(stat.S_ISREG(one.st_mode) for one in found) else None
    return progress("sending", total, in_bytes=True)
