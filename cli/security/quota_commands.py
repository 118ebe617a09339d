"""The options of `ottla quota`."""

from typing import Annotated

import typer

from ..options import DEFAULT_SERVERS, OutputOption, Servers, examples
from ..output import Output

QuotaUser = Annotated[str | None, typer.Option("--user", metavar="NAME", help="For this user; '*' is each other one.")]
Client = Annotated[
    str | None, typer.Option("--client", metavar="ID", help="For this client id; '*' is each other one.")
]
Ip = Annotated[str | None, typer.Option("--ip", metavar="ADDRESS", help="For this address; '*' is each other one.")]


def quota_app() -> typer.Typer:
    """Build the command group `ottla quota`."""
    app = typer.Typer(
        help="Limit what clients may use of each node.",
        epilog=examples("ottla quota set --user ci produce=10MB consume=50MB requests=50%", "ottla quota ls"),
        no_args_is_help=True,
        rich_markup_mode=None,
    )
    app.command(
        "set",
        help="Set limits: produce and consume in bytes a second, requests in per cent of a processor core, mutations "
        "in partitions a second, and connections a second for an address.",
        epilog=examples("ottla quota set --user ci produce=10MB", "ottla quota set --ip '*' connections=20"),
    )(_set)
    app.command(
        "unset",
        help="Remove limits. Default: all",
        epilog=examples("ottla quota unset --user ci produce", "ottla quota unset --user ci"),
    )(_unset)
    app.command("ls", help="List all quotas.", epilog=examples("ottla quota ls"))(_list_quotas)
    return app


def _set(
    limits: Annotated[list[str], typer.Argument(metavar="NAME=LIMIT...", help="Such as produce=10MB.")],
    user: QuotaUser = None,
    client: Client = None,
    ip: Ip = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .quotas import QuotaTarget, set_quota

    set_quota(servers, QuotaTarget(user, client, ip), limits)


def _unset(
    names: Annotated[list[str] | None, typer.Argument(metavar="NAME...", help="Such as produce.")] = None,
    user: QuotaUser = None,
    client: Client = None,
    ip: Ip = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .quotas import QuotaTarget, unset

    unset(servers, QuotaTarget(user, client, ip), names or ())


def _list_quotas(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .quotas import list_quotas

    list_quotas(servers, output)
