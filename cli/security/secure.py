"""`ottla secure`: sets whether the cluster checks logins and permissions."""

from itertools import starmap
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Any

from ottla.client.administration import security_modes as modes
from ottla.client.administration.security_modes import by_client, refused_row
from ottla.client.errors import AuthenticationFailed, ConnectFailed, OttlaError
from ottla.common.command_errors import check_complete, incomplete
from ottla.common.messages import counted, eprint, some_of
from ottla.common.reasons import Reason
from ottla.protocol.error_codes import ErrorCode

from ..output import Output, show_rows
from ..sdk import describe_cluster, require_permission, with_client
from .users import new_password, report_change

if TYPE_CHECKING:
    from ottla.client.administration.refusals import RefusalList
    from ottla.client.client import Client
    from ottla.protocol.security.requests import Mode

ADMIN = "admin"
COLUMNS = ("mode", "super_users", "users", "tokens", "without_tls")
CLIENT_COLUMNS = ("user", "client", "host", "last", "lacks", "remedy")
MEANINGS = {
    "open": "Every client may do everything.",
    "trial": "Every client may do everything, and can try its login. Next: ottla secure on",
    "on": "Only clients that log in are served, as far as they have the permissions.",
}


def secure(servers: str, password_file: Path | None, *, generate: bool, secret_file: Path | None) -> None:
    """Create the super user admin, and change mode ``open`` to ``trial``. Raises OttlaError."""
    password = new_password(ADMIN, password_file, generate)

    async def work(client: "Client") -> str:
        if any(user.name == ADMIN for user in await client.admin.list_users()):
            raise OttlaError(
                f"there already is a user {ADMIN}.",
                code=ErrorCode.DUPLICATE_RESOURCE.stable_code,
                hint=f"To change the password: ottla user passwd {ADMIN}. To let clients try: ottla secure trial",
            )
        if was_open := await client.admin.security_mode() == "open":
            await modes.set_mode(client.admin, "trial")
        try:
            await client.admin.add_user(ADMIN, password, is_super=True, check_length=True)
        except OttlaError as error:
            if was_open and error.code == ErrorCode.UNACCEPTABLE_CREDENTIAL.stable_code:
                await modes.set_mode(client.admin, "open")
            raise
        return await client.admin.security_mode()

    mode = with_client(servers, work, secret_file=secret_file)
    report_change(f"Added super user {ADMIN}.", password if generate else None)
    eprint(f"Mode: {mode}. {MEANINGS[mode]}")


def set_mode(servers: str, secret_file: Path | None, mode: "Mode") -> None:
    """Set the security mode ``open`` or ``trial``, in which no client is refused. Raises OttlaError."""
    with_client(servers, lambda client: modes.set_mode(client.admin, mode), secret_file=secret_file)
    eprint(f"Mode: {mode}. {MEANINGS[mode]}")


def switch_on(servers: str, secret_file: Path | None, *, plain_text: bool, force: bool) -> None:
    """Set the security mode ``on``. Without ``force``, raises OttlaError if current clients would be locked out.

    With ``plain_text``, clients on other machines need no TLS.
    """

    async def work(client: "Client") -> list[tuple[int, str]]:
        if not force:
            await modes.check_no_refusals(client.admin)
        nodes = (await describe_cluster(client)).nodes
        if not force and not plain_text:
            modes.check_no_plaintext_clients(node.details for node in nodes)
        was_on = await client.admin.security_mode() == "on"
        try:
            await modes.set_mode(client.admin, "on", plain_text=plain_text)
        except (AuthenticationFailed, ConnectFailed) as error:
            # A slow node ends this connection before it responds. Only mode on refuses the retry for these reasons.
            if was_on or error.reason not in (Reason.LOGIN_REQUIRED, Reason.TLS_REQUIRED):
                raise
        return [
            (node.endpoint.broker_id, file)
            for node in nodes
            if node.details is not None and node.details.tls is not None
            for file in node.details.tls.exposed_files
        ]

    exposed = with_client(servers, work, secret_file=secret_file)
    eprint(f"Mode: on. {MEANINGS['on']}")
    for node, file in exposed:
        eprint(
            f"n{node} will not start again while other users of its machine can read {file}: chmod o-r {quote(file)}"
        )


def forget(servers: str, secret_file: Path | None) -> None:
    """Clear the list of clients that the security mode ``on`` would refuse. Raises OttlaError."""

    async def work(client: "Client") -> "RefusalList":
        await require_permission(client, "alter", "cluster")
        return await client.admin.list_refusals(forget=True)

    found = with_client(servers, work, secret_file=secret_file)
    if found.unanswered:
        silent = some_of([f"n{node}" for node in sorted(found.unanswered)])
        raise incomplete(f"the list was not emptied on {silent}, which did not answer.")
    eprint("The list is empty. It fills again with the next requests of clients that would be refused.")


def show_status(servers: str, secret_file: Path | None, output: Output) -> None:
    """Print the security mode, the super users, and the clients that mode ``on`` would refuse."""

    async def fetch(client: "Client") -> "tuple[dict[str, Any], RefusalList | None]":
        users, tokens = await client.admin.list_users(), await client.admin.list_tokens()
        mode = await client.admin.security_mode()
        status = {
            "mode": mode,
            "super_users": [user.name for user in users if user.is_super],
            "users": len(users),
            "tokens": len(tokens),
            "without_tls": modes.plain_clients(node.details for node in (await describe_cluster(client)).nodes),
        }
        return status, await client.admin.list_refusals() if mode == "trial" else None

    status, listed = with_client(servers, fetch, secret_file=secret_file)
    rows = [] if listed is None else [*starmap(refused_row, by_client(listed.refusals).items())]
    if output is not Output.table:
        show_rows([{**status, "would_refuse": rows}], COLUMNS, output)
    else:
        show_rows([status], COLUMNS, output)
        if rows:
            print()
            show_rows(rows, CLIENT_COLUMNS, output)
    if listed is not None and listed.left_out:
        eprint(
            f"{counted(listed.left_out, 'more request')} would be refused. To see these clients: ottla secure forget"
        )
    if rows:
        eprint("Mode on would refuse these clients. Give them logins and permissions.")
        eprint("If outdated entries stay, run `ottla secure forget`, and check again after every client has run.")
    else:
        eprint(MEANINGS[status["mode"]])
    check_complete({} if listed is None else listed.unanswered, "clients")
