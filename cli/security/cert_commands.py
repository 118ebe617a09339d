"""The options of `ottla cert`."""

from pathlib import Path
from typing import Annotated

import typer

from ..options import DEFAULT_SERVERS, OutputOption, Servers, examples, seconds
from ..output import Output
from .user_commands import SecretFile


def cert_app() -> typer.Typer:
    """Build the command group `ottla cert`."""
    app = typer.Typer(
        help="Show the cluster's CA and the nodes' certificates.",
        epilog=examples("ottla cert ca", "ottla cert show"),
        no_args_is_help=True,
        rich_markup_mode=None,
    )
    app.command("ca", help="Print the certificate of the cluster's CA.", epilog=examples("ottla cert ca"))(_ca)
    app.command(
        "client",
        help="Make a certificate with which a client logs in. It needs the cluster's secret.",
        epilog=examples("ottla cert client billing --secret-file cluster.key"),
    )(_client)
    app.command("show", help="Show the certificate of each node.", epilog=examples("ottla cert show"))(
        _show_certificates
    )
    return app


def _ca(secret_file: SecretFile = None, servers: Servers = DEFAULT_SERVERS) -> None:
    from .certificates import print_ca

    print_ca(servers, secret_file)


def _client(
    user: Annotated[str, typer.Argument(metavar="USER", help="The client logs in as this user.")],
    secret_file: Annotated[Path, typer.Option(metavar="FILE", help="File with the cluster's secret.")],
    expires: Annotated[
        float,
        typer.Option(
            "--expires", metavar="TIME", parser=seconds, show_default="365d", help="How long it is valid, such as 90d."
        ),
    ] = 365 * 86_400.0,
) -> None:
    from .certificates import print_client_certificate

    print_client_certificate(user, secret_file, expires)


def _show_certificates(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .certificates import show_certificates

    show_certificates(servers, output)
