"""The options of `ottla remote`."""

from typing import Annotated

import typer

from ..backup.commands import Secret
from ..options import DEFAULT_SERVERS, OutputOption, Servers, Yes, examples
from ..output import Output


def remote_app() -> typer.Typer:
    """Build the command group `ottla remote`."""
    app = typer.Typer(
        help="Check the remote store of tiered topics, and take over restored parts.",
        epilog=examples("ottla remote check"),
        no_args_is_help=True,
        rich_markup_mode=None,
    )
    app.command(
        "check",
        help="Report missing, damaged and unused objects in the remote store. The exit code is then 1.",
        epilog=examples("ottla remote check", "ottla remote check --deep -o json"),
    )(_check)
    app.command(
        "take-over",
        help="Let restored topics delete their parts in the old cluster's folders. Stop that cluster first.",
        epilog=examples("ottla remote take-over", "ottla remote take-over orders"),
    )(_take_over)
    return app


def _check(
    deep: Annotated[bool, typer.Option("--deep", help="Download every part, and check its checksums.")] = False,
    secret_file: Secret = None,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> int:
    from ..sdk import with_client
    from .check import check_store, show_report

    return show_report(with_client(servers, lambda client: check_store(client, deep), secret_file=secret_file), output)


def _take_over(
    topics: Annotated[
        list[str] | None, typer.Argument(metavar="[TOPIC...]", help="Default: all that were restored from the store")
    ] = None,
    secret_file: Secret = None,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
) -> None:
    from ..backup.nodes import Nodes
    from ..backup.restored_parts import restored_names, take_over
    from ..incomplete import some_of
    from ..options import confirm
    from ..sdk import with_client

    names = with_client(servers, lambda client: restored_names(Nodes(client), topics or []), secret_file=secret_file)
    confirm(f"Take over the parts of {some_of(names)}? The old cluster loses them.", yes)
    if error := with_client(servers, lambda client: take_over(Nodes(client), names), secret_file=secret_file):
        raise error
