"""The options of `ottla acl`."""

from typing import Annotated

import typer

from ..options import DEFAULT_SERVERS, OutputOption, Servers, Yes, examples
from ..output import Output

Who = Annotated[str, typer.Argument(metavar="WHO", help="Name of a user; '*' is everybody, Role:NAME a role.")]
Operations = Annotated[
    str, typer.Argument(metavar="WHAT", help="produce, consume or manage; or single operations, such as read,describe.")
]
Resources = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="TOPIC...",
        help="Topics; 'logs-*' is a prefix. For single operations: topic:NAME, group:NAME, transactional-id:NAME or "
        "cluster.",
    ),
]
Groups = Annotated[
    list[str] | None, typer.Option("-g", "--group", metavar="GROUP", help="Also this group; may be repeated.")
]
Host = Annotated[str, typer.Option(metavar="ADDRESS", help="Only for clients with this IP address. Default: all")]
Deny = Annotated[bool, typer.Option("--deny", help="Deny it, whatever other entries allow.")]


def acl_app() -> typer.Typer:
    """Build the command group `ottla acl`."""
    app = typer.Typer(
        help="Manage what users may do (access control lists).",
        epilog=examples(
            "ottla acl grant billing consume orders -g billing", "ottla acl test billing read topic:orders"
        ),
        no_args_is_help=True,
        rich_markup_mode=None,
    )
    app.command(
        "grant",
        help="Allow a user something, and print the entries for it.",
        epilog=examples(
            "ottla acl grant shop produce orders 'logs-*'",
            "ottla acl grant ci read,describe topic:orders",
        ),
    )(_grant)
    app.command(
        "revoke",
        help="Remove entries, named as for grant. With WHO alone: all entries for that user.",
        epilog=examples("ottla acl revoke billing consume orders -g billing", "ottla acl revoke billing"),
    )(_revoke)
    app.command("ls", help="List the entries.", epilog=examples("ottla acl ls", "ottla acl ls --for billing"))(
        _list_acls
    )
    app.command(
        "test",
        help="Show whether a user may do something, and by which entry. The exit code is 1 if not.",
        epilog=examples("ottla acl test billing read topic:orders"),
    )(_test)
    return app


def _grant(
    who: Who,
    operations: Operations,
    resources: Resources = None,
    groups: Groups = None,
    host: Host = "*",
    deny: Deny = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .acls import Permissions, grant

    grant(servers, who, Permissions(operations, resources or (), groups or (), host, deny), output)


def _revoke(
    who: Who,
    operations: Annotated[
        str | None, typer.Argument(metavar="WHAT", help="As for grant. Default: everything", show_default=False)
    ] = None,
    resources: Resources = None,
    groups: Groups = None,
    host: Host = "*",
    deny: Deny = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .acls import Permissions, revoke, revoke_all

    if operations is None:
        revoke_all(servers, who, output, yes=yes)
    else:
        revoke(servers, who, Permissions(operations, resources or (), groups or (), host, deny), output)


def _list_acls(
    who: Annotated[str | None, typer.Option("--for", metavar="WHO", help="Only entries that name this user.")] = None,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .acls import list_acls

    list_acls(servers, who, output)


def _test(
    who: Who,
    operation: Annotated[str, typer.Argument(metavar="OPERATION", help="One operation, such as read.")],
    resource: Annotated[str, typer.Argument(metavar="RESOURCE", help="Such as topic:orders, group:billing, cluster.")],
    host: Annotated[str, typer.Option(metavar="ADDRESS", help="The client's IP address. Default: any")] = "*",
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> int:
    from .acls import test

    return test(servers, who, operation, resource, host, output)
