"""Declares the commands of `ottla dev` and their options."""

import signal
from pathlib import Path
from typing import Annotated

import typer

from ottla.common.messages import eprint

from ..options import DevDirectory, NodeNumber, Yes, confirm, examples


def dev_app() -> typer.Typer:
    """Build the command group `ottla dev`, which starts the cluster if no other command follows."""
    app = typer.Typer(
        description="Run a cluster on this machine for development. Each node is a process.",
        epilog=examples("ottla dev -n 3", "ottla dev --ephemeral --base-http 0"),
        invoke_without_command=True,
        rich_markup_mode=None,
    )
    app.callback()(_dev)
    app.command("stop", description="Stop all nodes gracefully.", epilog=examples("ottla dev stop"))(_stop)
    app.command("wipe", description="Stop all nodes and delete their data.", epilog=examples("ottla dev wipe"))(_wipe)
    app.command("kill", description="Kill a node at once, as kill -9 does.", epilog=examples("ottla dev kill 2"))(_kill)
    app.command(
        "pause", description="Freeze a node (SIGSTOP), so that it seems to hang.", epilog=examples("ottla dev pause 2")
    )(_pause)
    app.command("resume", description="Resume a paused node.", epilog=examples("ottla dev resume 2"))(_resume)
    app.command(
        "restart",
        description="Restart a node. If it runs, it is stopped first.",
        epilog=examples("ottla dev restart 2"),
    )(_restart)
    return app


def _dev(
    context: typer.Context,
    nodes: Annotated[int | None, typer.Option("-n", ge=1, le=7, description="Number of nodes. Default: 3")] = None,
    data: DevDirectory = None,
    base_http: Annotated[
        int | None,
        typer.Option(
            metavar="PORT", ge=0, le=65_000, description="First HTTP port, or 0 for free ports. Default: 7080"
        ),
    ] = None,
    base_kafka: Annotated[
        int | None,
        typer.Option(
            metavar="PORT", ge=0, le=65_000, description="First Kafka port, or 0 for free ports. Default: 9092"
        ),
    ] = None,
    ephemeral: Annotated[
        bool,
        typer.Option("--ephemeral", description="Keep the data in a temporary directory, and delete it at the end."),
    ] = False,
    detach: Annotated[
        bool, typer.Option("--detach", description="Leave the cluster running in the background, until ottla dev stop.")
    ] = False,
    logs: Annotated[bool, typer.Option("--logs", description="Also print the logs of the nodes.")] = False,
    connect: Annotated[bool, typer.Option("--connect", description="Also run a worker for connectors.")] = False,
    secure: Annotated[
        bool, typer.Option("--secure", description="Require logins, and accept TLS. Creates the user admin.")
    ] = False,
    remote: Annotated[
        Path | None, typer.Option(metavar="DIR", description="Keep old records in this directory, as in a bucket.")
    ] = None,
) -> int | None:
    if context.invoked_subcommand is not None:
        return None
    from .dev import run_dev

    return run_dev(
        nodes=nodes,
        data=data,
        base_http=base_http,
        base_kafka=base_kafka,
        ephemeral=ephemeral,
        detach=detach,
        logs=logs,
        connect=connect,
        secure=secure,
        remote=remote,
    )


def _chosen(context: typer.Context, data: Path | None) -> Path:
    """Return the cluster's directory. ``--data`` may stand before or after the name of the command."""
    from .dev import DEFAULT_DIRECTORY

    above = context.parent.params.get("data") if context.parent is not None else None
    return Path(data or above or DEFAULT_DIRECTORY)


def _stop(context: typer.Context, data: DevDirectory = None) -> None:
    from .dev import stop

    stop(_chosen(context, data))


def _wipe(context: typer.Context, data: DevDirectory = None, yes: Yes = False) -> None:
    from .dev import wipe
    from .dev_state import require_state

    directory = _chosen(context, data)
    require_state(directory)
    confirm(f"Stop the cluster in {directory} and delete all its topics, groups and users for good?", yes)
    wipe(directory)


def _kill(context: typer.Context, number: NodeNumber, data: DevDirectory = None) -> None:
    from .dev import kill

    kill(_chosen(context, data), number)
    eprint(f"n{number} killed.")


def _pause(context: typer.Context, number: NodeNumber, data: DevDirectory = None) -> None:
    from .dev import signal_node

    signal_node(_chosen(context, data), number, signal.SIGSTOP)
    eprint(f"n{number} paused.")


def _resume(context: typer.Context, number: NodeNumber, data: DevDirectory = None) -> None:
    from .dev import signal_node

    signal_node(_chosen(context, data), number, signal.SIGCONT)
    eprint(f"n{number} resumed.")


def _restart(context: typer.Context, number: NodeNumber, data: DevDirectory = None) -> None:
    from .dev import restart

    restart(_chosen(context, data), number)
    eprint(f"n{number} is ready.")
