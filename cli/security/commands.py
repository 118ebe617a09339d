"""The options of `ottla acl`, `audit`, `user`, `cert`, `login`, `logout`, `quota`, `secure` and `token`."""

from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from ottla.common.command_errors import UsageProblem

from ..help import command_group
from ..options import DEFAULT_SERVERS, IfNotExists, OutputOption, Servers, Yes, examples, or_current, seconds
from ..output import Output

Who = Annotated[str, typer.Argument(metavar="WHO", description="Name of a user; '*' is everybody, Role:NAME a role.")]
Operations = Annotated[
    str,
    typer.Argument(
        metavar="WHAT",
        description=(
            "produce, consume or manage; team, for a whole prefix; or single operations, such as read,describe."
        ),
    ),
]
Resources = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="TOPIC...",
        description=(
            "Topics; 'logs-*' is a prefix. For single operations: topic:NAME, group:NAME, transactional-id:NAME or "
            "cluster."
        ),
    ),
]
Groups = Annotated[
    list[str] | None, typer.Option("-g", "--group", metavar="GROUP", description="Also this group; may be repeated.")
]
Host = Annotated[
    str, typer.Option(metavar="ADDRESS", description="Only for this IP address or CIDR network. Default: all")
]
Deny = Annotated[bool, typer.Option("--deny", description="Deny it, whatever other entries allow.")]


def acl_app() -> typer.Typer:
    """Build the command group `ottla acl`."""
    app = command_group(
        "Manage what users may do (access control lists).",
        examples("ottla acl grant billing consume orders -g billing", "ottla acl test billing read topic:orders"),
    )
    app.command(
        "grant",
        description="Grant a user permissions, and print the ACL entries.",
        epilog=examples(
            "ottla acl grant shop produce orders 'logs-*'",
            "ottla acl grant payments team 'pay.*'",
        ),
    )(_grant)
    app.command(
        "revoke",
        description="Remove entries, named as for grant. With WHO alone: all entries for that user.",
        epilog=examples("ottla acl revoke billing consume orders -g billing", "ottla acl revoke billing"),
    )(_revoke)
    app.command("ls", description="List the entries.", epilog=examples("ottla acl ls", "ottla acl ls --for billing"))(
        _list_acls
    )
    app.command(
        "test",
        description="Show whether a user may do something, and by which entry. The exit code is 1 if not.",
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
        str | None, typer.Argument(metavar="WHAT", description="As for grant. Default: everything", show_default=False)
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
        if groups or host != "*" or deny:
            raise UsageProblem("-g, --host and --deny need WHAT. A user alone means all its entries")
        revoke_all(servers, who, output, yes=yes)
    else:
        revoke(servers, who, Permissions(operations, resources or (), groups or (), host, deny), output)


def _list_acls(
    who: Annotated[
        str | None, typer.Option("--for", metavar="WHO", description="Only entries that name this user.")
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .acls import list_acls

    list_acls(servers, who, output)


def _test(
    who: Who,
    operation: Annotated[str, typer.Argument(metavar="OPERATION", description="One operation, such as read.")],
    resource: Annotated[
        str, typer.Argument(metavar="RESOURCE", description="Such as topic:orders, group:billing, cluster.")
    ],
    host: Annotated[str, typer.Option(metavar="ADDRESS", description="The client's IP address. Default: any")] = "*",
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> int:
    from .acls import test

    return test(servers, who, operation, resource, host, output)


# --- ottla audit ------------------------------------------------------------------------------------------------------


class AuditFormat(StrEnum):
    """The output formats of `ottla audit`."""

    text = "text"
    json = "json"


def audit_command(
    follow: Annotated[
        bool, typer.Option("-f", "--follow", description="At the end, wait for more lines until Ctrl-C.")
    ] = False,
    limit: Annotated[int | None, typer.Option("-n", metavar="N", ge=0, description="Print at most N lines.")] = None,
    start: Annotated[
        str, typer.Option("--from", metavar="start|end|-N|@TIME", description="First line, as for `ottla consume`.")
    ] = "start",
    shape: Annotated[
        AuditFormat, typer.Option("-o", "--output", description="A line of text, or a JSON object.")
    ] = AuditFormat.text,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    """`ottla audit`: print the audit log."""
    from .audit import show_audit

    show_audit(servers, start, limit, follow=follow, as_json=shape is AuditFormat.json)


# --- ottla user -------------------------------------------------------------------------------------------------------

User = Annotated[str, typer.Argument(metavar="NAME", description="Name of the user.")]
PasswordFile = Annotated[
    Path | None, typer.Option("--password-file", metavar="FILE", description="Read the password from a file.")
]
SecretFile = Annotated[
    Path | None,
    typer.Option(
        "--secret-file", metavar="FILE", description="Log in with the cluster's secret, which may do everything."
    ),
]
Generate = Annotated[bool, typer.Option("--generate", description="Generate a password, and print it once.")]


def user_app() -> typer.Typer:
    """Build the command group `ottla user`."""
    app = command_group("Manage the users that can log in.", examples("ottla user add billing", "ottla user ls"))
    app.command(
        "add",
        description="Add a user. The command asks for the password, unless it is in a file or generated.",
        epilog=examples("ottla user add billing", "ottla user add admin --super --generate"),
    )(_add_user)
    app.command(
        "passwd",
        description="Change a user's password.",
        epilog=examples("ottla user passwd billing", "ottla user passwd billing --keep-old"),
    )(_passwd)
    app.command("ls", description="List all users.", epilog=examples("ottla user ls"))(_list_users)
    app.command("show", description="Show a user and its permissions.", epilog=examples("ottla user show billing"))(
        _show_user
    )
    app.command("rm", description="Remove a user.", epilog=examples("ottla user rm billing"))(_remove_user)
    return app


def _add_user(
    name: User,
    is_super: Annotated[bool, typer.Option("--super", description="The user may do everything.")] = False,
    password_file: PasswordFile = None,
    generate: Generate = False,
    if_not_exists: IfNotExists = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .users import add

    add(servers, name, password_file, generate=generate, is_super=is_super, exist_ok=if_not_exists)


def _passwd(
    name: User,
    password_file: PasswordFile = None,
    generate: Generate = False,
    secret_file: SecretFile = None,
    old_password_file: Annotated[
        Path | None,
        typer.Option(metavar="FILE", description="Log in with the user's old password, which needs no permission."),
    ] = None,
    keep_old: Annotated[
        bool, typer.Option("--keep-old", description="Keep the old password valid, so that no program fails.")
    ] = False,
    keep_tokens: Annotated[bool, typer.Option("--keep-tokens", description="Keep the user's tokens valid.")] = False,
    drop_old: Annotated[
        bool, typer.Option("--drop-old", description="Only end the old password, when all programs have the new one.")
    ] = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .users import change_password, drop_old_password

    if drop_old:
        if password_file or generate or old_password_file or keep_old or keep_tokens:
            raise UsageProblem("--drop-old sets no password, and takes no option for one")
        drop_old_password(servers, name, secret_file)
        return
    change_password(
        servers,
        name,
        password_file,
        generate=generate,
        secret_file=secret_file,
        old_password_file=old_password_file,
        keep_old=keep_old,
        keep_tokens=keep_tokens,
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


# --- ottla cert -------------------------------------------------------------------------------------------------------


def cert_app() -> typer.Typer:
    """Build the command group `ottla cert`."""
    app = command_group(
        "Show the cluster's CA and the nodes' certificates.", examples("ottla cert ca", "ottla cert show")
    )
    app.command("ca", description="Print the certificate of the cluster's CA.", epilog=examples("ottla cert ca"))(_ca)
    app.command(
        "client",
        description="Issue a client certificate with which a user logs in. It needs the cluster's secret.",
        epilog=examples("ottla cert client billing --secret-file cluster.key"),
    )(_client)
    app.command("show", description="Show the certificate of each node.", epilog=examples("ottla cert show"))(
        _show_certificates
    )
    return app


def _ca(secret_file: SecretFile = None, servers: Servers = DEFAULT_SERVERS) -> None:
    from .certificates import print_ca

    print_ca(servers, secret_file)


def _client(
    user: Annotated[str, typer.Argument(metavar="USER", description="The client logs in as this user.")],
    secret_file: Annotated[Path, typer.Option(metavar="FILE", description="File with the cluster's secret.")],
    expires: Annotated[
        float,
        typer.Option(
            "--expires",
            metavar="DURATION",
            parser=seconds,
            show_default="365d",
            description="How long it is valid, such as 90d.",
        ),
    ] = 365 * 86_400.0,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .certificates import print_client_certificate

    print_client_certificate(servers, user, secret_file, expires)


def _show_certificates(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .certificates import show_certificates

    show_certificates(servers, output)


# --- ottla login ------------------------------------------------------------------------------------------------------


def login_command(
    server: Annotated[str, typer.Argument(metavar="HOST:PORT", description="HTTP address of a node.")],
    user: Annotated[str | None, typer.Option("--user", metavar="NAME", description="The user. Default: ask.")] = None,
    password_file: Annotated[
        Path | None,
        typer.Option("--password-file", metavar="FILE", description="File with the password. Default: ask."),
    ] = None,
    expires: Annotated[
        float,
        typer.Option(
            "--expires",
            metavar="DURATION",
            parser=seconds,
            show_default="90d",
            description="How long the login is valid.",
        ),
    ] = 90 * 86_400.0,
    fingerprint: Annotated[
        str | None, typer.Option(metavar="SHA256", description="Accept only a CA with this fingerprint. Default: ask.")
    ] = None,
    use: Annotated[
        bool, typer.Option("--use", description="Also make it the current cluster. -y alone does not.")
    ] = False,
    yes: Yes = False,
) -> None:
    """Log in, and keep the login."""
    from .login import log_in

    log_in(server, user, password_file, expires, fingerprint, yes=yes, use=use)


def use_command(
    cluster: Annotated[
        str | None, typer.Argument(metavar="[HOST:PORT,...]", description="HTTP addresses of one or more nodes.")
    ] = None,
    none: Annotated[
        bool, typer.Option("--none", description=f"Remove the choice, and use {DEFAULT_SERVERS} again.")
    ] = False,
) -> None:
    """Choose or show the current cluster."""
    from .login import show_current, use_cluster

    if none and cluster is not None:
        raise typer.BadParameter("give an address or --none, not both")
    if none or cluster is not None:
        use_cluster(cluster)
    else:
        show_current()


def logout_command(
    server: Annotated[
        str,
        typer.Argument(
            metavar="[HOST:PORT]", envvar="OTTLA_SERVERS", callback=or_current, description="HTTP address of a node."
        ),
    ] = DEFAULT_SERVERS,
) -> None:
    """Remove a saved login."""
    from .login import log_out

    log_out(server)


# --- ottla quota ------------------------------------------------------------------------------------------------------

QuotaUser = Annotated[
    str | None, typer.Option("--user", metavar="NAME", description="For this user; '*' sets the default.")
]
Client = Annotated[
    str | None, typer.Option("--client", metavar="ID", description="For this client id; '*' sets the default.")
]
Ip = Annotated[
    str | None, typer.Option("--ip", metavar="ADDRESS", description="For this address; '*' sets the default.")
]


def quota_app() -> typer.Typer:
    """Build the command group `ottla quota`."""
    app = command_group(
        "Limit what clients may use of each node.",
        examples("ottla quota set --user ci produce=10MB consume=50MB requests=50%", "ottla quota ls"),
    )
    app.command(
        "set",
        description="Set limits: produce and consume in bytes per second, requests in percent of a CPU core, mutations "
        "in partitions per second, and connections per second for an address.",
        epilog=examples("ottla quota set --user ci produce=10MB", "ottla quota set --ip '*' connections=20"),
    )(_set)
    app.command(
        "unset",
        description="Remove limits. Default: all",
        epilog=examples("ottla quota unset --user ci produce", "ottla quota unset --user ci"),
    )(_unset)
    app.command("ls", description="List all quotas.", epilog=examples("ottla quota ls"))(_list_quotas)
    return app


def _set(
    limits: Annotated[list[str], typer.Argument(metavar="NAME=LIMIT...", description="Such as produce=10MB.")],
    user: QuotaUser = None,
    client: Client = None,
    ip: Ip = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .quotas import QuotaTarget, set_quota

    set_quota(servers, QuotaTarget(user, client, ip), limits)


def _unset(
    names: Annotated[list[str] | None, typer.Argument(metavar="NAME...", description="Such as produce.")] = None,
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


# --- ottla secure -----------------------------------------------------------------------------------------------------


def secure_app() -> typer.Typer:
    """Build the command group `ottla secure`. Without a subcommand it creates a super user."""
    app = typer.Typer(
        description=(
            "Secure a running cluster with logins and TLS. This creates the super user admin, and lets clients try "
            "their logins (mode trial)."
        ),
        epilog=examples("ottla secure", "ottla secure on"),
        invoke_without_command=True,
        rich_markup_mode=None,
    )
    app.callback()(_secure)
    app.command(
        "status",
        description="Show the mode, who may do everything, and which clients mode on would refuse.",
        epilog=examples("ottla secure status"),
    )(_status)
    app.command(
        "forget",
        description="Clear the list of clients that mode on would refuse.",
        epilog=examples("ottla secure forget"),
    )(_forget)
    app.command("on", description="Require logins, and enforce permissions.", epilog=examples("ottla secure on"))(_on)
    app.command(
        "trial", description="Serve all clients, and let them try logins.", epilog=examples("ottla secure trial")
    )(_trial)
    app.command("off", description="Serve all clients, and check nothing.", epilog=examples("ottla secure off"))(_off)
    return app


def _secure(
    context: typer.Context,
    password_file: PasswordFile = None,
    generate: Generate = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    if context.invoked_subcommand is None:
        from .secure import secure

        secure(servers, password_file, generate=generate, secret_file=secret_file)


def _status(
    secret_file: SecretFile = None, servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table
) -> None:
    from .secure import show_status

    show_status(servers, secret_file, output)


def _forget(secret_file: SecretFile = None, servers: Servers = DEFAULT_SERVERS) -> None:
    from .secure import forget

    forget(servers, secret_file)


def _on(
    plain_text: Annotated[
        bool, typer.Option("--plain-text", description="Also serve clients on other machines that do not use TLS.")
    ] = False,
    force: Annotated[
        bool, typer.Option("--force", description="Even if clients that are served now would be refused.")
    ] = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .secure import switch_on

    switch_on(servers, secret_file, plain_text=plain_text, force=force)


def _trial(secret_file: SecretFile = None, servers: Servers = DEFAULT_SERVERS) -> None:
    from .secure import set_mode

    set_mode(servers, secret_file, "trial")


def _off(secret_file: SecretFile = None, servers: Servers = DEFAULT_SERVERS) -> None:
    from .secure import set_mode

    set_mode(servers, secret_file, "open")


# --- ottla token ------------------------------------------------------------------------------------------------------


def token_app() -> typer.Typer:
    """Build the command group `ottla token`."""
    app = command_group(
        "Manage tokens, with which programs log in.", examples("ottla token add ci --expires 90d", "ottla token ls")
    )
    app.command(
        "add",
        description="Create a token for a user, and print it.",
        epilog=examples("ottla token add ci --expires 90d"),
    )(_add_token)
    app.command("ls", description="List all tokens.", epilog=examples("ottla token ls"))(_list_tokens)
    app.command("rm", description="Remove a token.", epilog=examples("ottla token rm 59c79edb6661"))(_remove_token)
    return app


def _add_token(
    name: Annotated[str, typer.Argument(metavar="USER", description="Programs log in as this user.")],
    expires: Annotated[
        float,
        typer.Option(
            "--expires",
            metavar="DURATION",
            parser=seconds,
            show_default="90d",
            description="How long the token is valid, such as 90d.",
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
    token: Annotated[str, typer.Argument(metavar="ID", description="The token's id, as in `ottla token ls`.")],
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .tokens import remove

    remove(servers, token)
