"""The options of `ottla token`."""

from typing import Annotated

import typer

from ..options import DEFAULT_SERVERS, OutputOption, Servers, examples, seconds
from ..output import Output


def token_app() -> typer.Typer:
    """Build the command group `ottla token`."""
    app = typer.Typer(
        help="Manage tokens, with which programs log in.",
        epilog=examples("ottla token add ci --expires 90d", "ottla token ls"),
        no_args_is_help=True,
        rich_markup_mode=None,
    )
    app.command(
        "add", help="Make a token for a user, and print it.", epilog=examples("ottla token add ci --expires 90d")
    )(_add_token)
    app.command("ls", help="List all tokens.", epilog=examples("ottla token ls"))(_list_tokens)
    app.command("rm", help="Remove a token.", epilog=examples("ottla token rm 59c79edb6661"))(_remove_token)
    return app


def _add_token(
    name: Annotated[str, typer.Argument(metavar="USER", help="Programs log in as this user.")],
    expires: Annotated[
        float,
        typer.Option(
            "--expires",
            metavar="TIME",
            parser=seconds,
            show_default="90d",
            help="How long the token is valid, such as 90d.",
        ),
    ] = 90 * 86_400.0,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .tokens import add

    add(servers, name, expires)


def _list_tokens(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .tokens import list_tokens

    list_tokens(servers, output)


def _remove_token(
    token: Annotated[str, typer.Argument(metavar="ID", help="The token's id, as in `ottla token ls`.")],
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .tokens import remove

    remove(servers, token)
