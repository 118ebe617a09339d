"""The subcommands of `ottla quorum` and their options."""

from pathlib import Path
from typing import Annotated

import typer

from ..help import command_group
from ..options import DEFAULT_SERVERS, OutputOption, Servers, examples, node_number
from ..output import Output


def quorum_app() -> typer.Typer:
    """Build the command group `ottla quorum`."""
    app = command_group("Show the metadata quorum, or recover it from a lost majority.", examples("ottla quorum ls"))
    app.command("ls", description="List the voters, and show how many may fail.", epilog=examples("ottla quorum ls"))(
        _ls
    )
    app.command(
        "recover",
        description="Show the surviving nodes after a permanent loss of the majority. With --from, start a new quorum.",
        epilog=examples("ottla quorum recover", "ottla quorum recover --from 2 --secret-file cluster.key"),
    )(_recover)
    return app


def _ls(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .quorum import list_voters

    list_voters(servers, output)


def _recover(
    servers: Servers = DEFAULT_SERVERS,
    chosen: Annotated[
        int | None,
        typer.Option(
            "--from",
            metavar="NODE",
            parser=node_number,
            description="Node that becomes the only voter, with its metadata.",
        ),
    ] = None,
    cluster_id: Annotated[
        str | None,
        typer.Option("--cluster-id", metavar="ID", description="The cluster's id, for scripts: do not ask for it."),
    ] = None,
    secret_file: Annotated[
        Path | None,
        typer.Option("--secret-file", metavar="FILE", description="File with the cluster's secret."),
    ] = None,
    output: OutputOption = Output.table,
) -> None:
    from .quorum import recover

    recover(servers, output, chosen, cluster_id, secret_file)
