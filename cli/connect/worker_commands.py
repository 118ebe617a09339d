"""The options of the commands of `ottla connect` that are about workers and their connectors."""

from collections.abc import Callable
from typing import Annotated

import typer

from ..options import DEFAULT_SERVERS, DryRun, OutputOption, Servers, TlsCert, TlsKey, TlsNames, Watch, Yes, examples
from ..output import Output

Group = Annotated[
    str,
    typer.Option(
        "--group",
        envvar="OTTLA_CONNECT_GROUP",
        metavar="GROUP",
        help="The group of workers. With GROUP=CONFIGS,OFFSETS,STATUS it uses topics of these names.",
    ),
]
Name = Annotated[str, typer.Argument(metavar="NAME", help="The name of the connector.")]
DEFAULT_GROUP = "connect"


def add_worker_commands(app: typer.Typer) -> None:
    """Add the commands to `ottla connect`."""
    commands: dict[Callable[..., None], tuple[str, str, tuple[str, ...]]] = {
        _start: ("start", "Run a worker until Ctrl-C. Any number of them share the connectors.", ()),
        _apply: ("apply", "Let the workers run the connectors of a file. Shows what changes first.", ("shop.toml",)),
        _ls: ("ls", "List the connectors of the workers.", ()),
        _show: ("show", "Show a connector with its tasks.", ("logs",)),
        _pause: ("pause", "Let a connector rest until it is resumed.", ("logs",)),
        _resume: ("resume", "Let a paused or stopped connector go on.", ("logs",)),
        _stop: ("stop", "Stop a connector, so that its offsets can be changed.", ("logs",)),
        _restart: ("restart", "Start all tasks of a connector again.", ("logs",)),
        _rm: ("rm", "Remove a connector. What it has written stays. A replication slot is dropped.", ("logs",)),
        _dead: ("dead", "Show the records that a connector could not write, or write them again.", ("logs",)),
        _new: ("new", "Write a connector of your own with its test.", ("weather",)),
    }
    for function, (name, text, arguments) in commands.items():
        example = " ".join(("ottla connect", name, *arguments))
        app.command(name, help=text, epilog=examples(example))(function)


def _start(
    group: Group = DEFAULT_GROUP,
    http: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", help="Address of the REST port. Default: 127.0.0.1:8083, or any free port"),
    ] = None,
    secret_file: Annotated[
        str | None, typer.Option(metavar="FILE", help="File with the password for the REST port.")
    ] = None,
    allow: Annotated[
        list[str] | None,
        typer.Option(
            metavar="WHAT",
            help="Beyond loopback: a directory, env:NAME or MODULE:NAME that connectors may use; may be repeated.",
        ),
    ] = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    tls_names: TlsNames = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ottla.client.cluster.worker_port import tls_options

    from .start import start

    start(servers, group, http, secret_file, allow or [], tls_options(tls_cert, tls_key, tls_names))


def _apply(
    file: Annotated[str, typer.Argument(metavar="FILE", help="The TOML file with the connectors.")],
    group: Group = DEFAULT_GROUP,
    servers: Servers = DEFAULT_SERVERS,
    dry_run: DryRun = False,
    yes: Yes = False,
) -> None:
    from .apply import apply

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
    from .changing import set_target

    set_target(name, "PAUSED", servers, group)


def _resume(name: Name, group: Group = DEFAULT_GROUP, servers: Servers = DEFAULT_SERVERS) -> None:
    from .changing import set_target

    set_target(name, "STARTED", servers, group)


def _stop(name: Name, group: Group = DEFAULT_GROUP, servers: Servers = DEFAULT_SERVERS) -> None:
    from .changing import set_target

    set_target(name, "STOPPED", servers, group)


def _restart(name: Name, group: Group = DEFAULT_GROUP, servers: Servers = DEFAULT_SERVERS) -> None:
    from .changing import restart

    restart(name, servers, group)


def _rm(name: Name, group: Group = DEFAULT_GROUP, servers: Servers = DEFAULT_SERVERS, yes: Yes = False) -> None:
    from .changing import remove

    remove(name, servers, group, yes=yes)


def _dead(
    name: Name,
    retry: Annotated[bool, typer.Option("--retry", help="Write them into their topics again.")] = False,
    file: Annotated[
        str | None, typer.Option("--file", metavar="FILE", help="The file of a source with transforms or use_schema.")
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .dead import retry_dead, show_dead

    if retry:
        retry_dead(name, servers, yes=yes, file=file)
    else:
        show_dead(name, servers, output)


def _new(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Its module: a Python name.")],
    sink: Annotated[bool, typer.Option("--sink", help="Write a sink instead of a source.")] = False,
) -> None:
    from .new import write_connector

    write_connector(name, is_sink=sink)
