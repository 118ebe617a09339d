"""`ottla config` and `ottla topic set`: show and change the settings of the cluster, of nodes and of topics."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ottla.common.command_errors import SERVERS_OPTION, NotFound
from ottla.common.messages import eprint
from ottla.log.model import BrokerId

from ..cluster.start import CONFIG_FILE, read_config
from ..options import confirm, is_terminal, without_units
from ..output import Output, show_rows
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.protocol.admin import ConfigEntry


COLUMNS = ("name", "value", "source")


def list_configs(servers: str, node: int | None, everything: bool, output: Output) -> None:
    """Print a row for each setting that was changed, or with ``everything`` for all settings."""
    broker = None if node is None else BrokerId(node)

    async def fetch(client: "Client") -> "tuple[ConfigEntry, ...]":
        if broker is not None and broker not in client.cluster.brokers:
            raise NotFound(f"there is no node {broker}", hint="List all nodes: ottla node ls")
        return await client.admin.broker_config(broker)

    entries = with_client(servers, fetch)
    rows = [config_row(entry) for entry in entries if everything or entry.source != "default"]
    if not rows and output is Output.table:
        eprint("All settings have their defaults. To list them, add -a.")
        return
    show_rows(rows, COLUMNS, output)


def change_broker_configs(
    servers: str, node: int | None, changes: Mapping[str, str | None], dry_run: bool, *, yes: bool = False
) -> None:
    """Change settings of one node, or of the cluster if ``node`` is None. A value of None resets its setting."""
    _change(servers, None, None if node is None else BrokerId(node), without_units(changes), dry_run=dry_run, yes=yes)


def change_topic_configs(
    servers: str, name: str, changes: Mapping[str, str | None], dry_run: bool, *, yes: bool = False
) -> None:
    """Change settings of a topic. A value of None resets its setting to the default."""
    _change(servers, name, None, without_units(changes), dry_run=dry_run, yes=yes)


def _change(
    servers: str,
    topic: str | None,
    broker: BrokerId | None,
    changes: Mapping[str, str | None],
    *,
    dry_run: bool,
    yes: bool,
) -> None:
    """A change that deletes records asks only on a terminal, since scripts have never had to answer."""
    from ottla.broker.http.setting_losses import Loss, may_delete, of_brokers, of_topic
    from ottla.client.administration.configs import alter_configs

    what = topic or ("the cluster" if broker is None else f"node {broker}")
    asks = not yes and not dry_run and is_terminal()

    async def preview(client: "Client") -> Loss:
        await alter_configs(client.cluster, topic=topic, broker=broker, changes=changes, validate_only=True)
        if topic is None:
            return await of_brokers(client, broker, changes, with_counts=asks or dry_run, option=SERVERS_OPTION.get())
        return await of_topic(client, topic, changes, with_counts=asks or dry_run, option=SERVERS_OPTION.get())

    async def change(client: "Client") -> None:
        if topic is None:
            await client.admin.alter_broker_config(broker, changes, validate_only=dry_run)
        else:
            await client.admin.alter_topic_config(topic, changes, validate_only=dry_run)

    loss = with_client(servers, preview) if may_delete(changes) else Loss([], [])
    lines = loss.counts + loss.warnings
    confirm(f"Change the settings of {what}?", not (asks and loss.warnings), lines)
    with_client(servers, change)
    _report(changes, what, dry_run, [] if asks else lines)


def show_settings(config: Path | None, origin: bool, output: Output) -> None:
    """Print the settings that `ottla start` would use on this machine without options. ``origin`` adds the sources."""
    from ottla.broker.config import origins_of
    from ottla.broker.settings import setting_name

    path = config or CONFIG_FILE
    file = read_config(path, optional=config is None)
    settings, origins = origins_of({}, environment=os.environ, file=file, file_name=str(path))
    rows: list[dict[str, Any]] = [
        {"name": setting_name(field), "value": getattr(settings, field), "origin": origins.get(field, "default")}
        for field in sorted(settings.__struct_fields__)
    ]
    show_rows(rows, ("name", "value", "origin") if origin else ("name", "value"), output)


def lint(file: Path, secret_file: Path | None = None, *, insecure: bool = False) -> None:
    """Check a file of settings, for a node that is started with these options. Raises ConfigError."""
    from ottla.broker.config import load_settings

    options: dict[str, Any] = {} if secret_file is None else {"secret_file": str(secret_file)}
    options |= {"insecure": True} if insecure else {}
    load_settings(options, file=read_config(file, optional=False), file_name=str(file))
    eprint(f"{file} has no errors.")


def config_row(entry: "ConfigEntry") -> dict[str, Any]:
    """Return a setting as a row."""
    return {
        "name": entry.name,
        "value": entry.value,
        "source": entry.source,
        "type": entry.kind,
        "changeable": not entry.read_only,
        "about": entry.says,
    }


def _report(changes: Mapping[str, str | None], what: str, dry_run: bool, losses: list[str]) -> None:
    summary = ", ".join(f"{key} unset" if value is None else f"{key}={value}" for key, value in changes.items())
    eprint(f"{'Would change' if dry_run else 'Changed'} the settings of {what}: {summary}.")
    for loss in losses:
        eprint(loss)
    for key in ("cleanup.policy", "log.cleanup.policy"):
        if changes.get(key, "") is None:
            eprint(f"{key} returns to its default, which may delete old records. For the empty policy, give '{key}= '.")
