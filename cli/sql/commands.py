"""The options of `ottla sql`."""

from importlib.util import find_spec
from typing import Annotated

import typer

from ..options import DEFAULT_SERVERS, Servers
from .formats import ResultFormat


def sql_command(
    query: Annotated[
        str | None,
        typer.Argument(
            metavar="QUERY", description="Query in DuckDB's SQL. Default: standard input", show_default=False
        ),
    ] = None,
    file: Annotated[
        str | None, typer.Option("--file", metavar="FILE", description="Read the query from this file.")
    ] = None,
    output: Annotated[
        ResultFormat, typer.Option("-o", "--output", description="Format of the output.")
    ] = ResultFormat.table,
    since: Annotated[
        list[str] | None,
        typer.Option(metavar="[TOPIC=]TIME", description="Read from this time on, such as -1h or 2026-11-01T00:00Z."),
    ] = None,
    until: Annotated[
        list[str] | None,
        typer.Option(metavar="[TOPIC=]TIME", description="Stop before this time. Default: the current end"),
    ] = None,
    partitions: Annotated[
        list[str] | None,
        typer.Option(
            "-p", "--partition", metavar="[TOPIC=]N", description="Read only this partition; may be repeated."
        ),
    ] = None,
    latest: Annotated[
        bool, typer.Option("--latest", description="Use only the newest row of each key, without deleted keys.")
    ] = False,
    latest_of: Annotated[
        list[str] | None,
        typer.Option(metavar="TOPIC", description="Like --latest, for this topic only; may be repeated."),
    ] = None,
    history: Annotated[
        bool, typer.Option("--history", description="Use all changes of a captured table, and not its current rows.")
    ] = False,
    history_of: Annotated[
        list[str] | None,
        typer.Option(metavar="TOPIC", description="Like --history, for this topic only; may be repeated."),
    ] = None,
    merge: Annotated[
        bool, typer.Option("--merge", description="In the newest rows, a missing field keeps its earlier value.")
    ] = False,
    types: Annotated[
        list[str] | None,
        typer.Option(
            "--type",
            metavar="[TOPIC:]FIELD=TYPE",
            description="Type of a field, such as timestamp or 'decimal(10,2)'; may be repeated.",
        ),
    ] = None,
    sample: Annotated[
        str,
        typer.Option(metavar="N|all", description="Infer the columns from N records at each end of each partition."),
    ] = "1000",
    keys: Annotated[
        list[str] | None,
        typer.Option(
            "--keys", metavar="[TOPIC=]text|bytes|int", description="Type of the column _key. Default: inferred"
        ),
    ] = None,
    values: Annotated[
        list[str] | None,
        typer.Option(
            "--values",
            metavar="[TOPIC=]fields|text|bytes",
            description="Read values as fields, or as one column `value`. Default: inferred",
        ),
    ] = None,
    skip_undecodable: Annotated[
        bool, typer.Option("--skip-undecodable", description="Skip records that cannot be decoded, and count them.")
    ] = False,
    keep_unfit: Annotated[
        bool, typer.Option("--keep-unfit", description="Move values that do not fit their columns into _rest.")
    ] = False,
    max_rows: Annotated[
        int, typer.Option(metavar="N", ge=0, description="With -o table: show at most N rows. 0 means all.")
    ] = 1000,
    raw_csv: Annotated[
        bool,
        typer.Option("--raw-csv", description="With -o csv: do not escape text that a spreadsheet runs as a formula."),
    ] = False,
    lake: Annotated[
        str | None,
        typer.Option(
            metavar="DIR|FILE",
            description=(
                "Add Iceberg tables: a warehouse as lake.NAMESPACE.TABLE, or each iceberg-sink of a file by its name."
            ),
        ),
    ] = None,
    as_of: Annotated[
        str | None,
        typer.Option(
            metavar="TIME|TAG",
            description="Read the Iceberg tables as of a time such as -1h, a tag, a branch or a snapshot id.",
        ),
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    """`ottla sql`: run a query, in which topics are tables."""
    from ottla.common.extras import missing_extra

    for package in ("pyarrow", "duckdb"):
        if find_spec(package) is None:
            raise missing_extra(package, "tables")
    from .arguments import TableFlags, read_query
    from .results import ResultOptions
    from .run import run_query

    if lake is not None:
        from .lakes import import_reader

        import_reader()

    shown = ResultOptions(output, max_rows, raw_csv)
    shown.check()
    flags = TableFlags(
        scoped={"--since": since, "--until": until, "--partition": partitions, "--keys": keys, "--values": values},
        types=types or [],
        latest=latest,
        latest_of=latest_of or [],
        history=history,
        history_of=history_of or [],
        merge=merge,
        sample=sample,
        keep_unfit=keep_unfit,
    )
    run_query(servers, read_query(query, file), flags, shown, skips=skip_undecodable, lake=lake, as_of=as_of)
