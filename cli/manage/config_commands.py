"""Declares the subcommands of `ottla config` and their options."""

from pathlib import Path
from typing import Annotated

import typer

from ..help import command_group
from ..options import DEFAULT_SERVERS, ConfigFile, OutputOption, Servers, ValidateOnly, Yes, examples, node_number
from ..output import Output

Node = Annotated[
    int | None,
    typer.Option(
        "--node", metavar="NODE", parser=node_number, description="Only this node. Default: the whole cluster"
    ),
]


def config_app() -> typer.Typer:
    """Build the command group `ottla config`."""
    app = command_group(
        "Show and change the settings of the cluster and of nodes.",
        examples("ottla config ls", "ottla config set log.retention.ms=7d"),
    )
    app.command(
        "ls",
        description="List the settings of the running cluster, or of a node, and where each was set.",
        epilog=examples("ottla config ls", "ottla config ls --all --node 2"),
    )(_ls)
    app.command(
        "set",
        description="Change settings of the running cluster, or of a node.",
        epilog=examples("ottla config set log.retention.ms=7d"),
    )(_set)
    app.command(
        "unset",
        description="Reset settings of the running cluster, or of a node, to their defaults.",
        epilog=examples("ottla config unset log.retention.ms"),
    )(_unset)
    app.command(
        "show",
        description="Show the settings that a node started here would use.",
        epilog=examples("ottla config show --origin"),
    )(_show)
    app.command(
        "lint",
        description="Check a file of settings for errors.",
        epilog=examples("ottla config lint ottla.toml"),
    )(_lint)
    return app


def _ls(
    node: Node = None,
    everything: Annotated[bool, typer.Option("-a", "--all", description="Also list defaults.")] = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .configs import list_configs

    list_configs(servers, node, everything, output)


def _set(
    pairs: Annotated[
        list[str], typer.Argument(metavar="KEY=VALUE...", description="Names and new values of settings.")
    ],
    node: Node = None,
    dry_run: ValidateOnly = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..cluster.start import parse_pairs
    from .configs import change_broker_configs

    change_broker_configs(servers, node, parse_pairs(pairs), dry_run, yes=yes)


def _unset(
    keys: Annotated[list[str], typer.Argument(metavar="KEY...", description="Names of settings.")],
    node: Node = None,
    dry_run: ValidateOnly = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .configs import change_broker_configs

    change_broker_configs(servers, node, dict.fromkeys(keys), dry_run, yes=yes)


def _show(
    config: ConfigFile = None,
    origin: Annotated[bool, typer.Option("--origin", description="Also show where each setting comes from.")] = False,
    output: OutputOption = Output.table,
) -> None:
    from .configs import show_settings

    show_settings(config, origin, output)


def _lint(
    file: Annotated[Path, typer.Argument(metavar="FILE", description="TOML file of settings.")] = Path("ottla.toml"),
    secret_file: Annotated[
        Path | None,
        typer.Option(metavar="FILE", description="The node is started with this option. The file is not read."),
    ] = None,
    insecure: Annotated[bool, typer.Option("--insecure", description="The node is started with this option.")] = False,
) -> None:
    from .configs import lint

    lint(file, secret_file, insecure=insecure)
