"""The options of `ottla user`."""

from pathlib import Path
from typing import Annotated

import typer

from ..options import DEFAULT_SERVERS, OutputOption, Servers, Yes, examples
from ..output import Output

User = Annotated[str, typer.Argument(metavar="NAME", help="Name of the user.")]
PasswordFile = Annotated[
    Path | None, typer.Option("--password-file", metavar="FILE", help="Read the password from a file.")
]
SecretFile = Annotated[
    Path | None,
    typer.Option("--secret-file", metavar="FILE", help="Log in with the cluster's secret, which may do everything."),
]
Generate = Annotated[bool, typer.Option("--generate", help="Make a password, and print it once.")]


def user_app() -> typer.Typer:
    """Build the command group `ottla user`."""
    app = typer.Typer(
        help="Manage the users that can log in.",
        epilog=examples("ottla user add billing", "ottla user ls"),
        no_args_is_help=True,
        rich_markup_mode=None,
    )
    app.command(
        "add",
        help="Add a user. The command asks for the password, unless it is in a file or made.",
        epilog=examples("ottla user add billing", "ottla user add admin --super --generate"),
    )(_add_user)
    app.command("passwd", help="Change a user's password.", epilog=examples("ottla user passwd billing"))(_passwd)
    app.command("ls", help="List all users.", epilog=examples("ottla user ls"))(_list_users)
    app.command("show", help="Show a user and its permissions.", epilog=examples("ottla user show billing"))(_show_user)
    app.command("rm", help="Remove a user.", epilog=examples("ottla user rm billing"))(_remove_user)
    return app


def _add_user(
    name: User,
    is_super: Annotated[bool, typer.Option("--super", help="The user may do everything.")] = False,
    password_file: PasswordFile = None,
    generate: Generate = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .users import add

    add(servers, name, password_file, generate=generate, is_super=is_super)


def _passwd(
    name: User,
    password_file: PasswordFile = None,
    generate: Generate = False,
    secret_file: SecretFile = None,
    old_password_file: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Log in with the user's old password, which needs no permission."),
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .users import change_password

    change_password(
        servers, name, password_file, generate=generate, secret_file=secret_file, old_password_file=old_password_file
    )


def _list_users(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .users import list_users

    list_users(servers, output)


def _show_user(name: User, servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .users import show

    show(servers, name, output)


def _remove_user(name: User, yes: Yes = False, servers: Servers = DEFAULT_SERVERS) -> None:
    from .users import remove

    remove(servers, name, yes=yes)
