"""The options of `ottla audit`."""

from enum import StrEnum
from typing import Annotated

import typer

from ..options import DEFAULT_SERVERS, Servers


class AuditFormat(StrEnum):
    """The output formats of `ottla audit`."""

    text = "text"
    json = "json"


def audit_command(
    follow: Annotated[
        bool, typer.Option("-f", "--follow", help="At the end, wait for more lines until Ctrl-C.")
    ] = False,
    limit: Annotated[int | None, typer.Option("-n", metavar="N", min=0, help="Print at most N lines.")] = None,
    start: Annotated[
        str, typer.Option("--from", metavar="start|end|-N|@TIME", help="First line, as for `ottla consume`.")
    ] = "start",
    shape: Annotated[
        AuditFormat, typer.Option("-o", "--output", help="A line of text, or a JSON object.")
    ] = AuditFormat.text,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    """`ottla audit`: print the audit log."""
    from .audit import show_audit

    show_audit(servers, start, limit, follow=follow, as_json=shape is AuditFormat.json)
