"""Declares the subcommands of `ottla connect` and their options."""

from collections.abc import Callable
from typing import Annotated

import typer

from ..help import command_group
from ..options import (
    DEFAULT_SERVERS,
    DryRun,
    OutputOption,
    Rack,
    Servers,
    TlsCert,
    TlsKey,
    TlsNames,
    Watch,
    Yes,
    examples,
    export_rack,
)
from ..output import Output

# --- commands for workers and their connectors ------------------------------------------------------------------------

Group = Annotated[
    str,
    typer.Option(
        "--group",
        envvar="OTTLA_CONNECT_GROUP",
        metavar="GROUP",
        description="The group of workers. With GROUP=CONFIGS,OFFSETS,STATUS it uses topics of these names.",
    ),
]
Name = Annotated[str, typer.Argument(metavar="NAME", description="The name of the connector.")]
File = Annotated[str, typer.Argument(metavar="FILE", description="The TOML file with the connectors.")]
DEFAULT_GROUP = "connect"


def add_worker_commands(app: typer.Typer) -> None:
    """Add the commands that run workers and manage their connectors to `ottla connect`."""
    commands: dict[Callable[..., None], tuple[str, str, tuple[str, ...]]] = {
        _start: ("start", "Run a worker until Ctrl-C. Any number of them share the connectors.", ()),
        _apply: (
            "apply",
            "Create or update the connectors of a file on the workers. Shows the changes first.",
            ("shop.toml",),
        ),
        _ls: ("ls", "List the connectors of the workers.", ()),
        _show: ("show", "Show a connector with its tasks.", ("logs",)),
        _pause: ("pause", "Pause a connector until it is resumed.", ("logs",)),
        _resume: ("resume", "Resume a paused or stopped connector.", ("logs",)),
        _stop: ("stop", "Stop a connector, so that its offsets can be changed.", ("logs",)),
        _restart: ("restart", "Restart all tasks of a connector.", ("logs",)),
        _rm: ("rm", "Remove a connector. What it has written stays. Its own replication slot is dropped.", ("logs",)),
        _dead: ("dead", "Show the records that a connector could not write, or write them again.", ("logs",)),
        _new: ("new", "Write a connector of your own with its test.", ("weather",)),
    }
    for function, (name, text, arguments) in commands.items():
        example = " ".join(("ottla connect", name, *arguments))
        app.command(name, description=text, epilog=examples(example))(function)


def _start(
    group: Group = DEFAULT_GROUP,
    http: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT", description="Address of the REST port. Default: 127.0.0.1:8083, or any free port"
        ),
    ] = None,
    secret_file: Annotated[
        str | None, typer.Option(metavar="FILE", description="File with the password for the REST port.")
    ] = None,
    allow: Annotated[
        list[str] | None,
        typer.Option(
            metavar="WHAT",
            description="Beyond loopback: a directory, env:NAME, MODULE:NAME or command:TEXT that connectors may use; "
            "may be repeated.",
        ),
    ] = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    tls_names: TlsNames = None,
    rack: Rack = "",
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ottla.client.cluster.worker_port import tls_options

    from .start import start

    export_rack(rack)
    start(servers, group, http, secret_file, allow or [], tls_options(tls_cert, tls_key, tls_names))


def _apply(
    file: File,
    group: Group = DEFAULT_GROUP,
    servers: Servers = DEFAULT_SERVERS,
    dry_run: DryRun = False,
    yes: Yes = False,
) -> None:
    from .connectors import apply

    apply(file, servers, group, dry_run=dry_run, yes=yes)


def _ls(group: Group = DEFAULT_GROUP, servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .connectors import list_all

    list_all(servers, group, output)


def _show(
    name: Name,
    watch: Watch = False,
    group: Group = DEFAULT_GROUP,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .connectors import show

    show(name, servers, group, output, watch)


def _pause(name: Name, group: Group = DEFAULT_GROUP, servers: Servers = DEFAULT_SERVERS) -> None:
    from .connectors import set_target

    set_target(name, "PAUSED", servers, group)


def _resume(name: Name, group: Group = DEFAULT_GROUP, servers: Servers = DEFAULT_SERVERS) -> None:
    from .connectors import set_target

    set_target(name, "STARTED", servers, group)


def _stop(name: Name, group: Group = DEFAULT_GROUP, servers: Servers = DEFAULT_SERVERS) -> None:
    from .connectors import set_target

    set_target(name, "STOPPED", servers, group)


def _restart(name: Name, group: Group = DEFAULT_GROUP, servers: Servers = DEFAULT_SERVERS) -> None:
    from .connectors import restart

    restart(name, servers, group)


def _rm(name: Name, group: Group = DEFAULT_GROUP, servers: Servers = DEFAULT_SERVERS, yes: Yes = False) -> None:
    from .connectors import remove

    remove(name, servers, group, yes=yes)


def _dead(
    name: Name,
    retry: Annotated[bool, typer.Option("--retry", description="Write them into their topics again.")] = False,
    file: Annotated[
        str | None,
        typer.Option("--file", metavar="FILE", description="The file of a source with transforms or use_schema."),
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .dead_letters import retry_dead, show_dead

    if retry:
        retry_dead(name, servers, yes=yes, file=file)
    else:
        show_dead(name, servers, output)


def _new(
    name: Annotated[str, typer.Argument(metavar="NAME", description="Its module: a Python name.")],
    sink: Annotated[bool, typer.Option("--sink", description="Write a sink instead of a source.")] = False,
) -> None:
    from .new import write_connector

    write_connector(name, is_sink=sink)


# --- the command group ------------------------------------------------------------------------------------------------


def connect_app() -> typer.Typer:
    """Build the command group `ottla connect`."""
    app = command_group(
        "Copy data between topics and other systems.",
        examples("ottla connect try shop.toml", "ottla connect run shop.toml"),
    )
    app.command(
        "run",
        description="Run the connectors of a file until Ctrl-C.",
        epilog=examples("ottla connect run shop.toml"),
    )(_run)
    app.command(
        "try",
        description="Show the first records of each connector as they would be written, but write none.",
        epilog=examples("ottla connect try shop.toml", "ottla connect try shop.toml -n 20"),
    )(_try)
    app.command(
        "settings",
        description="List the settings of connectors, also of your own.",
        epilog=examples("ottla connect settings", "ottla connect settings files-source"),
    )(_settings)
    app.command(
        "offsets",
        description="Show the offsets of a source, reset them, or move them to another group.",
        epilog=examples("ottla connect offsets logs", "ottla connect offsets logs --reset"),
    )(_offsets)
    app.command(
        "resolve",
        description=(
            "Let a connector continue that has stopped because of its position, or move a sink. Shows first what "
            "will be repeated or skipped."
        ),
        epilog=examples("ottla connect resolve archive --dry-run", "ottla connect resolve archive --to start"),
    )(_resolve)
    app.command(
        "cutover",
        description=(
            "Move consumer groups from a Kafka cluster, so that they resume here. A kafka-source has copied the "
            "topics before, and producers and consumers there have stopped. To keep offsets, schemas and ACLs, use "
            "`ottla mirror run` instead."
        ),
        epilog=examples("ottla connect cutover mirror.toml", "ottla connect cutover mirror.toml --group billing"),
    )(_cutover)
    add_worker_commands(app)
    return app


def _run(
    file: File,
    servers: Servers = DEFAULT_SERVERS,
    metrics: Annotated[
        str | None, typer.Option("--metrics", metavar="HOST:PORT", description="Serve /metrics there, without a login")
    ] = None,
    insecure: Annotated[
        bool, typer.Option("--insecure", description="Allow an address of --metrics beyond loopback.")
    ] = False,
    group: Annotated[  # without the variable of the other commands, which would change where positions are looked for
        str,
        typer.Option("--group", metavar="GROUP", description="The group of workers with which positions are shared."),
    ] = DEFAULT_GROUP,
    rack: Rack = "",
) -> None:
    from .run import run

    export_rack(rack)
    run(file, servers, metrics, group, insecure=insecure)


def _cutover(
    file: File,
    groups: Annotated[
        list[str] | None, typer.Option("--group", metavar="NAME", description="A group; may be repeated. Default: all")
    ] = None,
    workers: Annotated[
        str,
        typer.Option(
            "--workers",
            envvar="OTTLA_CONNECT_GROUP",
            metavar="GROUP",
            description="The group of workers that run the source.",
        ),
    ] = DEFAULT_GROUP,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
) -> None:
    from .cutover import cut_over

    cut_over(file, groups or [], servers, yes=yes, workers=workers)


def _try(
    file: File,
    count: Annotated[
        int, typer.Option("-n", metavar="N", ge=1, description="Number of records for each connector.")
    ] = 5,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .run import show_first

    show_first(file, servers, count)


def _settings(
    use: Annotated[
        str | None,
        typer.Argument(metavar="[CONNECTOR]", description="A name, or MODULE:CLASS. Default: all that are installed."),
    ] = None,
    output: OutputOption = Output.table,
) -> None:
    from .run import show_settings

    show_settings(use, output)


def _resolve(
    name: Name,
    to: Annotated[
        list[str] | None,
        typer.Option(
            "--to",
            metavar="start|end|@TIME|TOPIC:PARTITION:OFFSET",
            description="Move a sink to this record. TOPIC:PARTITION:OFFSET may be repeated.",
        ),
    ] = None,
    topics: Annotated[
        list[str] | None, typer.Option("-t", "--topic", description="Only this topic of a sink; may be repeated.")
    ] = None,
    adopt: Annotated[
        bool,
        typer.Option("--adopt", description="Continue at the destination's position, which a renamed sink has left."),
    ] = False,
    dry_run: DryRun = False,
    group: Group = DEFAULT_GROUP,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
) -> None:
    from .resolve import resolve

    resolve(name, servers, group, to or (), topics or (), adopt=adopt, dry_run=dry_run, yes=yes)


def _offsets(
    name: Annotated[str, typer.Argument(metavar="NAME", description="The source's name: [NAME] in its file.")],
    reset: Annotated[
        bool, typer.Option("--reset", description="Delete the offsets, so that everything is read again.")
    ] = False,
    move_from: Annotated[
        str | None,
        typer.Option(
            "--move-from", metavar="GROUP", description="Move the offsets from this group, and stop the source there."
        ),
    ] = None,
    group: Group = DEFAULT_GROUP,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .run import move_offsets, reset_offsets, show_offsets

    if reset and move_from is not None:
        raise typer.BadParameter("give either --reset or --move-from.")
    if move_from is not None:
        move_offsets(name, servers, move_from, group, yes=yes)
    elif reset:
        reset_offsets(name, servers, group, yes=yes)
    else:
        show_offsets(name, servers, group, output)
