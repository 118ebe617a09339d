"""Declares the commands `ottla log dump` and `ottla log verify`, which log_files.py implements."""

from pathlib import Path
from typing import Annotated

import typer

from ..help import command_group
from ..options import OutputOption, examples
from ..output import Output


def log_app() -> typer.Typer:
    """Build the command group `ottla log`."""
    dump = "ottla log dump ottla-data/logs/greetings-0/00000000000000000000.log"
    app = command_group(
        "Read and check log files, both Ottla's and Kafka's.", examples(dump, "ottla log verify ottla-data")
    )
    app.command(
        "dump",
        description="Print the content of segments, indexes, snapshots, checkpoints and Raft log files.",
        epilog=examples(dump),
    )(_dump)
    app.command(
        "verify",
        description="Check all batches and index entries of a stopped node's partitions.",
        epilog=examples("ottla log verify ottla-data"),
    )(_verify)
    return app


def _dump(
    files: Annotated[list[Path], typer.Argument(metavar="FILE...", description="Files to print.")],
    records: Annotated[
        bool, typer.Option("-r", "--records", description="Also print each record of a segment.")
    ] = False,
    output: OutputOption = Output.table,
) -> int:
    from .log_files import dump_files

    return dump_files(files, records, output)


def _verify(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", description="Directory of a partition, a node or an ottla dev cluster.")
    ],
    output: OutputOption = Output.table,
) -> int:
    from .log_files import verify_below

    return verify_below(directory, output)
