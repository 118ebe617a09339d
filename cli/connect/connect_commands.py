"""The options of `ottla connect`."""

from typing import Annotated

import typer

from ..options import DEFAULT_SERVERS, OutputOption, Servers, Yes, examples
from ..output import Output
from .worker_commands import DEFAULT_GROUP, Group, add_worker_commands


def connect_app() -> typer.Typer:
    """Build the command group `ottla connect`."""
    app = typer.Typer(
        help="Copy data from other systems into topics, and from topics into other systems.",
        epilog=examples("ottla connect try shop.toml", "ottla connect run shop.toml"),
        no_args_is_help=True,
        rich_markup_mode=None,
    )
    app.command(
        "run",
        help="Run the connectors of a file until Ctrl-C.",
        epilog=examples("ottla connect run shop.toml"),
    )(_run)
    app.command(
        "try",
        help="Show the first records of each connector as they would be written, and write nothing.",
        epilog=examples("ottla connect try shop.toml", "ottla connect try shop.toml -n 20"),
    )(_try)
    app.command(
        "settings",
        help="List the settings of connectors, also of your own.",
        epilog=examples("ottla connect settings", "ottla connect settings files-source"),
    )(_settings)
    app.command(
        "offsets",
        help="Show how far a source was read, or let it begin anew.",
        epilog=examples("ottla connect offsets logs", "ottla connect offsets logs --reset"),
    )(_offsets)
    app.command(
        "cutover",
        help="Let consumer groups of a Kafka cluster go on here with their next record. A kafka-source has copied the "
        "topics before, and producers and consumers there have stopped.",
        epilog=examples("ottla connect cutover mirror.toml", "ottla connect cutover mirror.toml --group billing"),
    )(_cutover)
    add_worker_commands(app)
    return app


File = Annotated[str, typer.Argument(metavar="FILE", help="The TOML file with the connectors.")]


def _run(
    file: File,
    servers: Servers = DEFAULT_SERVERS,
    metrics: Annotated[
        str | None, typer.Option("--metrics", metavar="HOST:PORT", help="Serve /metrics there, without a login")
    ] = None,
) -> None:
    from .run import run

    run(file, servers, metrics)


def _cutover(
    file: File,
    groups: Annotated[
        list[str] | None, typer.Option("--group", metavar="NAME", help="A group, perhaps repeated. Default: all")
    ] = None,
    workers: Annotated[
        str,
        typer.Option(
            "--workers", envvar="OTTLA_CONNECT_GROUP", metavar="GROUP", help="The group of workers that run the source."
        ),
    ] = DEFAULT_GROUP,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
) -> None:
    from .cutover import cut_over

    cut_over(file, groups or [], servers, yes=yes, workers=workers)


def _try(
    file: File,
    count: Annotated[int, typer.Option("-n", metavar="N", min=1, help="Number of records for each connector.")] = 5,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .run import show_first

    show_first(file, servers, count)


def _settings(
    use: Annotated[
        str | None,
        typer.Argument(metavar="[CONNECTOR]", help="A name, or MODULE:CLASS. Default: all that are installed."),
    ] = None,
    output: OutputOption = Output.table,
) -> None:
    from .show import show_settings

    show_settings(use, output)


def _offsets(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The source's name: [NAME] in its file.")],
    reset: Annotated[bool, typer.Option("--reset", help="Forget them, so that everything is read again.")] = False,
    group: Group = DEFAULT_GROUP,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .show import reset_offsets, show_offsets

    if reset:
        reset_offsets(name, servers, group, yes=yes)
    else:
        show_offsets(name, servers, group, output)
