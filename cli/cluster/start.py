"""`ottla start`: reads the settings, and runs a node in this process or several in processes of their own."""

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ottla.client.errors import ConfigError, OttlaError
from ottla.client.version import VERSION
from ottla.common.command_errors import UsageProblem
from ottla.common.messages import eprint
from ottla.common.system import port_owner

if TYPE_CHECKING:
    from ottla.broker.node import Node
    from ottla.broker.settings import Settings

CONFIG_FILE = Path("ottla.toml")


def start_node(flags: Mapping[str, Any], pairs: Sequence[str], config: Path | None) -> int:
    """Run a node until a signal stops it, and return the exit code. ``pairs`` (``key=value``) override ``flags``.

    If the setting ``processes`` is above 1, this forks, and returns in the parent and in each child.
    """
    from ottla.broker.config import load_settings
    from ottla.broker.main import run_node

    from .machine_settings import check_left_behind

    path = config or CONFIG_FILE
    file = read_config(path, optional=config is None)
    chosen = {**flags, **parse_pairs(pairs)}
    settings = load_settings(chosen, environment=os.environ, file=file, file_name=str(path))
    check_left_behind(settings)
    if file is not None:
        warn_of_ignored_secret(settings, file, path)
    process = None
    if settings.processes > 1:
        from .machine_processes import fork_processes

        forked = fork_processes(settings)
        if isinstance(forked, int):
            return forked
        process, settings = forked, forked.settings

    def announce(node: "Node") -> None:
        if sys.stderr.isatty():
            _announce(node)
        if process is not None:
            process.notify_ready()

    try:
        return run_node(settings, version=VERSION, announce=announce, lifeline=process.lifeline if process else None)
    except OttlaError as error:
        if error.code == "OTTLA-PORT-IN-USE":
            raise name_the_owner(settings, getattr(error, "setting", "http")) from error
        if error.code == "OTTLA-SECRET-UNREADABLE":
            error.hint = "Copy the cluster's secret, or create one: head -c 32 /dev/urandom | base64 > cluster.key"
        raise


def warn_of_ignored_secret(settings: "Settings", file: bytes, path: Path) -> None:
    """Warn if an option or variable overrides the ``secret.file`` of the configuration file.

    Only the base names are compared, because systemd passes a copy of the file in another directory.
    """
    from ottla.broker.config import read_settings_file

    named = dict(read_settings_file(file, str(path))).get("secret.file")
    if named and Path(str(named)).name != Path(settings.secret_file or "").name:
        eprint(f"secret.file = {named} in {path} has no effect: the node was started with {settings.secret_file}.")


def parse_pairs(pairs: Sequence[str]) -> dict[str, str]:
    """Convert settings like ``["a=1", "b=2"]`` to a dict. Raises UsageProblem."""
    parsed: dict[str, str] = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals or not key.strip():
            raise UsageProblem(f"{pair!r} is not KEY=VALUE")
        parsed[key.strip()] = value
    return parsed


def name_the_owner(settings: "Settings", listener: str = "http") -> OttlaError:
    """Return the error for a port in use, naming the process that holds it. ``listener`` is a field of Settings."""
    from ottla.broker.settings import option_of, parse_address

    host, port = parse_address(getattr(settings, listener), listener)
    owner = port_owner(port)
    taken = f"is taken by pid {owner.pid} ({owner.name})" if owner else "is taken by another process"
    return OttlaError(
        f"{host}:{port} {taken}.", code="OTTLA-PORT-IN-USE", hint=f"Use {option_of(listener)}HOST:PORT, or stop it."
    )


def read_config(path: Path, optional: bool) -> bytes | None:
    """Read a file of settings. Returns None if it is missing and ``optional``. Raises ConfigError."""
    try:
        return path.read_bytes()
    except FileNotFoundError as error:
        if optional:
            return None
        raise ConfigError(f"there is no file {path}.", hint="Name a TOML file.") from error
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}.") from error


def _announce(node: "Node") -> None:
    settings = node.settings
    kafka = "" if node.kafka_port is None else f"kafka {settings.describe_kafka_address(node.kafka_port)}, "
    external = "" if node.external_kafka is None else f"external kafka {node.external_kafka}, "
    external += "" if node.external_http is None else f"external http {node.external_http}, "
    http = settings.advertised_address(node.port)
    eprint(f"Ready: http {http}, {kafka}{external}data {settings.data}. Ctrl-C drains and stops.")
