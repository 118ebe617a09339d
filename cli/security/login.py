"""`ottla login`, `logout` and `use`: the logins and the current cluster of this OS user."""

import os
import sys
from contextlib import suppress
from pathlib import Path
from shlex import quote

import typer

from ottla.client.cluster.connect_options import default_servers, parse_servers
from ottla.client.cluster.login import (
    SavedLogin,
    choose_cluster,
    current_cluster,
    logins_file,
    read_logins,
    remove_logins,
    save_login,
    saved_login,
)
from ottla.client.cluster.tls import MACHINE
from ottla.client.errors import AuthenticationFailed, OttlaError, RequestFailed
from ottla.common.command_errors import NotFound
from ottla.common.messages import eprint
from ottla.common.reasons import Reason
from ottla.protocol.addresses import Address
from ottla.protocol.error_codes import ErrorCode

from ..options import DEFAULT_SERVERS, ask, confirm, is_terminal
from ..sdk import advised, run_async
from .certificates import fingerprints, shown_by
from .users import read_password

LOOPBACK = frozenset({"127.0.0.1", "::1", "localhost"})


def log_in(
    server: str,
    user: str | None,
    password_file: Path | None,
    expires_s: float,
    expected: str | None,
    *,
    yes: bool,
    use: bool = False,
) -> None:
    """Log in at a node with a password, and save a token for later commands. Raises OttlaError.

    ``expected`` is the fingerprint of the cluster's CA. Without it, the user is asked to confirm the fingerprint.
    """
    address = parse_servers(server)[0]
    with advised(server):
        ca, has_tls = shown_by(address)
    if not has_tls and address.host not in LOOPBACK:
        hint = "Others could read the login. Enable TLS: ottla secure"
        raise OttlaError(f"{address} does not accept TLS.", code="OTTLA-NO-TLS", hint=hint)
    if ca is not None:
        ca = _trusted(fingerprints(ca), expected, yes=yes)
    trusted = None if not has_tls else ca or MACHINE
    name = user or _prompt("User")
    password = _prompt(f"Password for {name}", hidden=True) if password_file is None else read_password(password_file)

    async def work() -> SavedLogin:
        from ottla.client.client import connect

        cert, key = ((has_tls and os.environ.get(variable)) or None for variable in ("OTTLA_CERT", "OTTLA_CERT_KEY"))
        async with connect([str(address)], user=name, password=password, ca=trusted, cert=cert, key=key) as client:
            token = await client.admin.add_token(name, expires_s=expires_s)
            others = {str(Address(each.host, each.port)) for each in client.cluster.brokers.values()}
        return SavedLogin((str(address), *sorted(others - {str(address)})), trusted, token)

    try:
        with advised(server):
            saved = run_async(work())
    except AuthenticationFailed as error:
        error.hint = _hint_for(error)
        raise
    except RequestFailed as error:
        if error.error is ErrorCode.RESOURCE_NOT_FOUND:
            error.hint = f"Add the user: ottla user add {quote(name)}"
        raise
    path = save_login(saved)
    eprint(f"Logged in as {name}. Commands and programs of yours use this login, which is in {path}.")
    was_asked = not user or password_file is None or (ca is not None and expected is None)  # else it may be a script
    if use or (was_asked and not yes and not _is_default(saved) and _wants_current(address)):
        use_cluster(server)
    elif not _is_default(saved):
        eprint(f"Commands without --servers still act on {default_servers()}. To change that: ottla use {address}")
    eprint("Try: ottla topic ls" + f" --servers {address}" * (not _is_default(saved)))


def _hint_for(refusal: AuthenticationFailed) -> str:
    if refusal.reason is Reason.CERTIFICATE_REQUIRED:
        return "Name its file in OTTLA_CERT, also for later commands."
    return "Check the user's name and the password."


def _is_default(login: SavedLogin) -> bool:
    return any(each.strip() in login.servers for each in default_servers().split(","))


def _wants_current(address: Address) -> bool:
    with suppress(EOFError, typer.Abort):  # the login is saved in any case
        question = f"Make {address} the current cluster, for commands and programs that name none?"
        return is_terminal() and typer.confirm(question, err=True)
    return False


def use_cluster(servers: str | None) -> None:
    """Choose the current cluster, or none. No node is contacted. Raises ConfigError."""
    if servers is not None:
        addresses = parse_servers(servers)
        login = saved_login(addresses)
        # Only the CA proves that the addresses which the nodes advertise lead to the same cluster from here.
        others = login.servers if login is not None and login.ca is not None else ()
        servers = ",".join(dict.fromkeys([*map(str, addresses), *others]))
    choose_cluster(servers)
    eprint(f"Your commands and programs that name no cluster now act on {servers or DEFAULT_SERVERS}.")
    _warn_of_variable()


def show_current() -> None:
    """Print the servers that a command would use, and name the saved logins. Raises ConfigError."""
    print(default_servers(), flush=True)
    if current_cluster() is None:
        eprint("No cluster is current. To choose one: ottla use HOST:PORT")
    _warn_of_variable()
    if saved := read_logins(logins_file()):
        eprint(f"You are logged in at {', '.join(login.servers[0] for login in saved)}.")


def _warn_of_variable() -> None:
    if named := os.environ.get("OTTLA_SERVERS"):
        eprint(f"Warning: in this shell, OTTLA_SERVERS={named} takes precedence over the current cluster.")


def log_out(servers: str) -> None:
    """Remove the saved logins for these servers. No node is contacted. Raises NotFound, ConfigError."""
    from ottla.client.administration.security_admin import id_of_token

    path, removed = logins_file(), remove_logins(parse_servers(servers))
    if not removed:
        saved = ", ".join(login.servers[0] for login in read_logins(path))
        hint = f"There are logins for {saved}. Name one: ottla logout HOST:PORT" if saved else "It has no logins."
        raise NotFound(f"{path} has no login for {servers}.", hint=hint)
    for login in removed:
        eprint(f"Removed the login for {', '.join(login.servers)} from {path}.")
        eprint(f"Its token is valid until it expires or is removed: ottla token rm {id_of_token(login.token)}")
        if set((current_cluster() or "").split(",")) & set(login.servers):
            eprint("It is still the current cluster. To end that: ottla use --none")


def _trusted(shown: dict[str, str], expected: str | None, *, yes: bool) -> str:
    """Return the CA certificates to trust, as PEM. Raises OttlaError and typer.Exit.

    ``shown`` has the node's unverified CAs by fingerprint; there are two while the secret is changed. With
    ``expected``, only the CA with that fingerprint is trusted. Otherwise the user must confirm them all.
    """
    if expected is not None:
        wanted = expected.replace(":", "").upper()
        for found, certificate in shown.items():
            if found.replace(":", "") == wanted:
                return certificate
        raise OttlaError(f"the CA has another fingerprint: {', '.join(shown)}", code="OTTLA-WRONG-CA")
    listing = "\n  ".join(shown)
    eprint(
        f"The cluster's CA has the SHA-256 fingerprint\n  {listing}\nOn a node's own machine, `ottla cert ca` shows it."
    )
    confirm("Do you trust this CA?", yes)
    return "".join(shown.values())


def _prompt(question: str, *, hidden: bool = False) -> str:
    if not sys.stdin.isatty():
        hint = "Use --user and --password-file."
        raise OttlaError("there is no terminal to ask for the login.", code="OTTLA-USAGE", hint=hint)
    return ask(question, hide_input=hidden)
