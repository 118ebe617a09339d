"""Declares `ottla produce`, `ottla consume`, `ottla get` and `ottla bench`, and their options."""

from enum import StrEnum
from typing import Annotated

import typer

from ottla.common.command_errors import UsageProblem

from ..help import command_group
from ..options import DEFAULT_SERVERS, OutputOption, Rack, Servers, Topic, examples, size_in_bytes
from ..output import Output

SENT_AT_BYTES = 8


class PartitionerChoice(StrEnum):
    """The values of ``--partitioner``."""

    murmur2 = "murmur2"
    crc32 = "crc32"


class AcksChoice(StrEnum):
    """The replicas that must have a record before it is acknowledged: Kafka's ``acks``."""

    all = "all"
    leader = "1"
    none = "0"


class Isolation(StrEnum):
    """Kafka's ``isolation.level``: it decides whether a reader gets records of open and aborted transactions."""

    read_committed = "read_committed"
    read_uncommitted = "read_uncommitted"


class CompressionChoice(StrEnum):
    """The compression of record batches."""

    none = "none"
    gzip = "gzip"
    snappy = "snappy"
    lz4 = "lz4"
    zstd = "zstd"


AcksOption = Annotated[
    AcksChoice,
    typer.Option(
        "--acks", description="Wait until all in-sync replicas have a record, only the leader (1), or none (0)."
    ),
]
CodecOption = Annotated[CompressionChoice, typer.Option("--compression", description="Compression of the batches.")]
ShapeOption = Annotated[
    str,
    typer.Option(
        "-o",
        "--output",
        metavar="value|json|FORMAT",
        description="Print the values, JSON objects, or lines in a FORMAT with %k for the key, %v value, %o offset, "
        "%p partition, %t topic, %T timestamp, %h headers.",
    ),
]
RawInputOption = Annotated[
    bool, typer.Option("--raw", description="Store the input unchanged, even if the topic's records have a schema.")
]
RawOption = Annotated[
    bool, typer.Option("--raw", description="Print records with a schema as they are stored, not as JSON.")
]


def produce_command(
    topic: Topic,
    separator: Annotated[
        str | None,
        typer.Option("-k", metavar="SEP", description="Split each line into key and value at the first SEP."),
    ] = None,
    headers: Annotated[
        list[str] | None,
        typer.Option("-H", metavar="NAME=VALUE", description="Add a header to every record; may be repeated."),
    ] = None,
    partition: Annotated[
        int | None,
        typer.Option("-p", "--partition", ge=0, description="Partition for all records. By default the key decides."),
    ] = None,
    acks: AcksOption = AcksChoice.all,
    compression: CodecOption = CompressionChoice.none,
    as_json: Annotated[
        bool,
        typer.Option(
            "--json",
            description="Read each line as a JSON object with any of key, value, headers, partition and timestamp.",
        ),
    ] = False,
    key: Annotated[str | None, typer.Option("--key", metavar="KEY", description="Key for all records.")] = None,
    files: Annotated[
        list[str] | None,
        typer.Option(
            "--file",
            metavar="FILE",
            description="Send this whole file as one record, byte for byte; may be repeated. - is standard input.",
        ),
    ] = None,
    transaction: Annotated[
        str | None,
        typer.Option(
            "--transaction",
            metavar="ID",
            description="Send all records atomically, in a transaction with this transactional id.",
        ),
    ] = None,
    by_schema: Annotated[
        bool,
        typer.Option(
            "--schema", description="Encode JSON values with the topic's latest schema, even if its records are plain."
        ),
    ] = False,
    raw: RawInputOption = False,
    partitioner: Annotated[
        PartitionerChoice | None,
        typer.Option(description="Hash of keys: murmur2 as in Java, or crc32 as in librdkafka. Default: the topic's"),
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    """`ottla produce`: send the lines of standard input, or whole files, as records."""
    from .produce import ProduceOptions, produce
    from .record_text import refuse_word

    sent = ProduceOptions(topic, separator, headers or [], partition, acks.value, compression.value, as_json)
    options = sent._replace(key=key, files=files or [], transaction=transaction, by_schema=by_schema, raw=raw)
    if key is None:
        refuse_word(separator, "To give all records one key, use --key.")
    produce(servers, options._replace(partitioner=None if partitioner is None else partitioner.value))


def consume_command(
    topics: Annotated[
        list[str] | None,
        typer.Argument(metavar="TOPIC...", description="Names of one or more topics.", show_default=False),
    ] = None,
    follow: Annotated[
        bool, typer.Option("-f", "--follow", description="At the end, wait for more records until Ctrl-C.")
    ] = False,
    limit: Annotated[int | None, typer.Option("-n", metavar="N", ge=0, description="Print at most N records.")] = None,
    partitions: Annotated[
        list[int] | None,
        typer.Option("-p", "--partition", ge=0, description="Read only this partition; may be repeated."),
    ] = None,
    start: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="start|end|OFFSET|-N|@TIME",
            description=(
                "First record to print. -N prints the last N records. A time is like @2026-11-01T00:00Z, or @-1h for "
                "an hour ago."
            ),
        ),
    ] = "start",
    end: Annotated[
        str | None,
        typer.Option("--to", metavar="start|end|OFFSET|@TIME", description="Stop before this record. Default: end"),
    ] = None,
    shape: ShapeOption = "value",
    rack: Rack = "",
    group: Annotated[
        str | None,
        typer.Option(
            "-g",
            "--group",
            metavar="GROUP",
            description="Read as a member of this consumer group, and commit the printed records.",
        ),
    ] = None,
    pattern: Annotated[
        str | None,
        typer.Option(
            "--pattern",
            metavar="RE",
            description=(
                "Read all topics whose whole names match this RE2 pattern. With -f or -g, also topics created later."
            ),
        ),
    ] = None,
    isolation: Annotated[
        Isolation,
        typer.Option(
            "--isolation", description="Print only records of committed transactions, or all records at once."
        ),
    ] = Isolation.read_committed,
    raw: RawOption = False,
    skip_unreadable: Annotated[
        bool, typer.Option("--skip-unreadable", description="Skip batches that cannot be decoded, with a warning.")
    ] = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    """`ottla consume`: print the records of topics."""
    from .consume import ConsumeOptions, consume

    named = topics or []
    options = ConsumeOptions(named, limit, partitions or [], start, end, follow, shape, rack, group, pattern)
    consume(servers, options._replace(isolation=isolation.value, raw=raw, skip_unreadable=skip_unreadable))


def get_command(
    topic: Topic,
    key: Annotated[str, typer.Argument(metavar="KEY", description="The key, as text.", show_default=False)],
    history: Annotated[
        bool, typer.Option("--history", description="Print all records of the key, oldest first.")
    ] = False,
    shape: ShapeOption = "value",
    raw: RawOption = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    """`ottla get`: print the records of one key."""
    from .get import get

    get(servers, topic, key, shape, history=history, raw=raw)


def bench_app() -> typer.Typer:
    """Build the command group `ottla bench`."""
    app = command_group(
        "Measure how fast the cluster writes and reads records.",
        examples("ottla bench produce -t bench --count 100000", "ottla bench consume -t bench"),
    )
    app.command(
        "produce",
        description="Measure records/s, MB/s and the latency of acknowledgements.",
        epilog=examples("ottla bench produce -t bench --count 100000"),
    )(_bench_produce)
    app.command(
        "consume",
        description="Measure how many records/s and MB/s are read.",
        epilog=examples("ottla bench consume -t bench"),
    )(_bench_consume)
    app.command(
        "end-to-end",
        description="Measure the time from sending a record to receiving it.",
        epilog=examples("ottla bench end-to-end -t bench --rate 1000"),
    )(_bench_end_to_end)
    return app


def _bench_produce(
    topic: Annotated[
        str, typer.Option("-t", "--topic", description="Topic to write to. It is created if it is missing.")
    ],
    size: Annotated[
        int,
        typer.Option(metavar="SIZE", parser=size_in_bytes, description="Size of a record's value in bytes, or 10KiB."),
    ] = 1000,
    count: Annotated[int, typer.Option(ge=1, description="Number of records.")] = 1_000_000,
    acks: AcksOption = AcksChoice.all,
    batch_size: Annotated[
        int, typer.Option(metavar="SIZE", parser=size_in_bytes, description="Size of a batch in bytes, or 1MiB.")
    ] = 64 << 10,
    compression: CodecOption = CompressionChoice.none,
    in_flight: Annotated[
        int, typer.Option(metavar="N", ge=1, le=5, description="Maximum of in-flight requests per node.")
    ] = 5,
    rate: Annotated[
        float | None, typer.Option(ge=0.001, metavar="N", description="Send N records per second. Default: no limit")
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .bench import BenchOptions, bench_produce

    options = BenchOptions(topic, size, count, acks.value, batch_size, compression.value, in_flight, rate)
    bench_produce(servers, options, output)


def _bench_consume(
    topic: Annotated[str, typer.Option("-t", "--topic", description="Topic to read from its beginning.")],
    count: Annotated[int | None, typer.Option(ge=1, description="Number of records. Default: all")] = None,
    group: Annotated[
        str | None,
        typer.Option(
            "-g", "--group", description="Read as a member of this consumer group, from its committed offsets."
        ),
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .bench import bench_consume

    bench_consume(servers, topic, count, group, output)


def _bench_end_to_end(
    topic: Annotated[str, typer.Option("-t", "--topic", description="Topic to use. It is created if it is missing.")],
    size: Annotated[
        int,
        typer.Option(metavar="SIZE", parser=size_in_bytes, description="Size of a record's value, from 8 bytes on."),
    ] = 100,
    count: Annotated[int, typer.Option(ge=1, description="Number of records.")] = 5_000,
    rate: Annotated[float, typer.Option(ge=0.001, metavar="N", description="Send N records per second.")] = 1_000,
    acks: AcksOption = AcksChoice.all,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .bench import EndToEndOptions, bench_end_to_end

    if size < SENT_AT_BYTES:
        raise UsageProblem(f"--size is {size}, and each record carries a sequence number of {SENT_AT_BYTES} bytes")

    bench_end_to_end(servers, EndToEndOptions(topic, size, count, rate, acks.value), output)
