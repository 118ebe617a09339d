"""Which cluster a command acts on, and the messages that name it."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass

from ottla.client.errors import ConfigError
from ottla.common.messages import eprint, some_of

DEFAULT_SERVERS = "127.0.0.1:7080"


@dataclass
class Target:
    """The cluster of the running command. Its id is known after the first connection."""

    servers: str
    cluster_id: str = ""


TARGET: ContextVar[Target | None] = ContextVar("target", default=None)


@contextmanager
def acting_on(servers: str) -> Iterator[None]:
    """Make the questions within the block name this cluster."""
    token = TARGET.set(Target(servers))
    try:
        yield
    finally:
        TARGET.reset(token)


def name_cluster() -> None:
    """Print the cluster of the running command, if it has one."""
    if (target := TARGET.get()) is not None:
        eprint(f"Cluster: {target.servers}" + (f" (id {target.cluster_id})" if target.cluster_id else ""))


def implicit_servers() -> str:
    """Return the servers of a command that names none. Raises ConfigError."""
    from ottla.client.cluster.connect_options import default_servers
    from ottla.client.cluster.login import current_cluster

    if not current_cluster() and (hint := _other_logins()):
        eprint(f"Using {DEFAULT_SERVERS}, since no cluster is current. {hint}")
    return default_servers()


def unreachable_hint(servers: str) -> str:
    """Return what to do if none of these servers responds."""
    from ottla.client.cluster.login import current_cluster

    with suppress(ConfigError):
        if servers == current_cluster():
            return "This is your current cluster. Start it, or choose another: ottla use HOST:PORT, or ottla use --none"
    hint = _other_logins() if servers == DEFAULT_SERVERS else None
    return hint or "Start the cluster, or name one of its nodes with --servers HOST:PORT."


def _other_logins() -> str | None:
    """Name the saved logins, unless the newest is for the default address."""
    from ottla.client.cluster.login import logins_file, read_logins

    with suppress(ConfigError):  # a command that needs the file reports that
        saved = [login.servers for login in read_logins(logins_file()) if login.servers]
        if saved and {DEFAULT_SERVERS, "localhost:7080"}.isdisjoint(saved[0]):
            names = [servers[0] for servers in saved]
            return f"You are logged in at {some_of(names)}. To choose a cluster: ottla use {names[0]}"
    return None
