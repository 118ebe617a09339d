"""`ottla produce`: sends each line of standard input as a record, or whole files."""

import os
import stat
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from ottla.client.errors import OttlaError, RequestFailed
from ottla.protocol.error_codes import ErrorCode

from ..output import talk
from ..problems import UsageProblem
from ..progress import Bar, progress
from ..sdk import with_client
from .input_records import FileReader, FilledLineReader, JsonReader, LineReader, RecordParser
from .record_text import line_parser, parse_header
from .schema_records import SchemaReader
from .sending import InputSender, ProduceInput, TransactionalInputSender
from .standard_input import STANDARD_INPUT, check_file, is_utf16, name_of, open_inputs

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.schemas.from_json import JsonWriter

LONGEST_TRANSACTION = "transaction.max.timeout.ms"


class ProduceOptions(NamedTuple):
    """The options of `ottla produce`.

    ``separator`` stands between key and value. Each of ``headers`` is NAME=VALUE. With ``as_json`` each line is a JSON
    object. ``key`` is for all records. Each of ``files`` is one record, in place of the lines of standard input. With a
    ``transaction``, which is a transactional id, readers get all records or none. With ``by_schema``, values are JSON,
    and the topic's newest schema decides how they are written.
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


def produce(servers: str, options: ProduceOptions) -> None:
    """Send all records, and report their number and rate on standard error. Raises the first refused record's error."""
    _check(options)
    fixed = tuple(parse_header(header) for header in options.headers)
    writer = _newest_writer(servers, options.topic) if options.by_schema else None
    with open_inputs(options.files) as descriptors:
        inputs = [
            ProduceInput(descriptor, _reader_for(options, name_of(descriptor), writer)) for descriptor in descriptors
        ]
        if options.as_json or options.by_schema or (not options.files and is_utf16(STANDARD_INPUT)):
            for each in inputs:
                check_file(each.descriptor, each.make_reader())

        async def work(client: "Client") -> None:
            with _bar(descriptors) as bar:
                sending = await _send(client, options, fixed, bar, inputs)
            if sending.oldest_ms is not None:
                await _warn(client, options.topic, sending.oldest_ms)

        with_client(servers, work)


def _newest_writer(servers: str, topic: str) -> "JsonWriter":
    from ottla.client.schemas.from_json import newest_writer

    return with_client(servers, lambda client: newest_writer(client.cluster, topic))


async def _send(
    client: "Client",
    options: ProduceOptions,
    fixed: tuple[tuple[str, bytes], ...],
    bar: Bar,
    inputs: Sequence[ProduceInput],
) -> InputSender | TransactionalInputSender:
    if options.transaction is None:
        async with client.producer(acks=options.acks, compression=options.compression) as producer:
            sending = InputSender(producer, options, fixed, client.cluster.clock, bar)
            await sending.send_all(inputs)
            return sending
    timeout_s = await _longest_transaction_s(client)  # it is open until the input ends
    made = client.transaction(options.transaction, timeout_s=timeout_s, compression=options.compression)
    together = TransactionalInputSender(made, options, fixed, client.cluster.clock, bar)
    await together.send_all(inputs)
    return together


async def _longest_transaction_s(client: "Client") -> float:
    """Return how long the nodes let a transaction be open."""
    node = (await client.admin.describe_cluster()).answered_by
    configs = {entry.name: entry.value for entry in await client.admin.broker_config(node)}
    if LONGEST_TRANSACTION not in configs:
        raise OttlaError("this cluster's release has no transactions.", hint="Leave --transaction out, or upgrade it.")
    return int(configs[LONGEST_TRANSACTION]) / 1000


async def _warn(client: "Client", topic: str, oldest_ms: int) -> None:
    from ottla.client.expiry import why_expired

    if warning := await why_expired(client.admin, topic, oldest_ms, client.cluster.clock.now_ms()):
        talk(f"Warning: {warning}")


def _check(options: ProduceOptions) -> None:
    from ottla.raft.metadata.topic_names import why_illegal_name

    if (reason := why_illegal_name(options.topic)) is not None:  # also if the input has no records
        raise RequestFailed(ErrorCode.INVALID_TOPIC_EXCEPTION, reason)
    if options.files and (options.as_json or options.separator is not None):
        raise UsageProblem(
            "--file sends whole files, and -k and --json read lines", hint="Leave -k and --json out, or use < FILE."
        )
    if options.transaction is not None and options.acks != "all":
        raise UsageProblem("a transaction needs all in-sync replicas", hint="Leave --acks out.")
    if options.key is not None and options.separator is not None:
        raise UsageProblem(
            "--key is the key of all records, and -k reads a key from each", hint="Use only one of them."
        )


def _reader_for(options: ProduceOptions, name: str, writer: "JsonWriter | None") -> Callable[[], RecordParser]:
    """Return the function that makes a reader of an input. Raises UsageProblem."""
    make: Callable[[], RecordParser]
    if options.files:
        make = partial(FileReader, name)
    elif options.as_json:
        make = partial(JsonReader, name)
    else:
        make = partial(LineReader if writer is None else FilledLineReader, line_parser(options.separator), name)
    return make if writer is None else lambda: SchemaReader(make(), writer)


def _bar(descriptors: Sequence[int]) -> "AbstractContextManager[Bar]":
    """Return a progress bar, with a total if the inputs are files. Without a bar if the user types the records."""
    if any(map(os.isatty, descriptors)):
        return nullcontext(Bar())
    found = [os.fstat(descriptor) for descriptor in descriptors]
    total = sum(one.st_size for one in found) if all(stat.S_ISREG(one.st_mode) for one in found) else None
    return progress("sending", total, in_bytes=True)
