"""The subcommands of `ottla streams` and their options."""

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

WORKERS_MAX = 256


def streams_app() -> typer.Typer:
    """Build the command group `ottla streams`."""
    app = command_group(
        "Run applications that process topics.", examples("ottla streams run words.py", "ottla streams show words.py")
    )
    app.command(
        "run",
        description="Run the workers of an application until Ctrl-C. Workers on other machines share its work.",
        epilog=examples("ottla streams run words.py", "ottla streams run words.py --workers 4"),
    )(_run)
    app.command(
        "show",
        description="Print the steps of an application, and run nothing.",
        epilog=examples("ottla streams show words.py"),
    )(_show)
    app.command("ls", description="List the applications of a cluster.", epilog=examples("ottla streams ls"))(_ls)
    app.command(
        "top",
        description="Show the workers of an application, with their tasks.",
        epilog=examples("ottla streams top words", "ottla streams top words --watch"),
    )(_top)
    app.command(
        "dead",
        description="Show the records that steps could not handle, and retry or dismiss them.",
        epilog=examples(
            "ottla streams dead words.py --retry",
            "ottla streams dead words.py --dismiss --step parse",
        ),
    )(_dead)
    app.command(
        "reset",
        description="Reset a stopped application: empty its stores, and read its inputs again.",
        epilog=examples("ottla streams reset words.py", "ottla streams reset words.py --to @-1h"),
    )(_reset)
    app.command(
        "plan",
        description="Show what this version of an application changes, before it runs.",
        epilog=examples("ottla streams plan words.py"),
    )(_plan)
    app.command(
        "rebuild",
        description="Fill new or changed stores from the retained input, without repeating outputs.",
        epilog=examples("ottla streams rebuild words.py --dry-run", "ottla streams rebuild words.py --store counts"),
    )(_rebuild)
    return app


Program = Annotated[
    str, typer.Argument(metavar="FILE", description="The Python file of the application; FILE:NAME if it has several.")
]


def _run(
    program: Program,
    workers: Annotated[
        int, typer.Option("--workers", metavar="N", ge=1, le=WORKERS_MAX, description="Number of processes.")
    ] = 1,
    http: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT|off",
            description="Address for stores and metrics; more workers use the next ports. "
            "Default: 127.0.0.1:8088, or any free port",
        ),
    ] = None,
    data: Annotated[
        str, typer.Option(metavar="DIR", description="Directory in which workers keep their stores.")
    ] = "ottla-streams",
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    tls_names: TlsNames = None,
    insecure: Annotated[
        bool, typer.Option("--insecure", description="Serve the stores to the network, although the cluster is open.")
    ] = False,
    rack: Rack = "",
    servers: Servers = DEFAULT_SERVERS,
) -> int:
    from ottla.client.cluster.worker_port import tls_options

    from .run import run

    export_rack(rack)
    return run(program, workers, http, data, servers, tls_options(tls_cert, tls_key, tls_names), insecure=insecure)


def _ls(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .applications import list_all

    list_all(servers, output)


def _top(
    name: Annotated[str, typer.Argument(metavar="APP", description="Name of the application.")],
    watch: Watch = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .applications import top

    top(servers, name, watch, output)


def _dead(
    program: Program,
    step: Annotated[str | None, typer.Option(description="Only records of this step.")] = None,
    records: Annotated[
        list[str] | None,
        typer.Option("--record", metavar="TOPIC:PARTITION:OFFSET", description="Only this record; repeatable."),
    ] = None,
    again: Annotated[bool, typer.Option("--retry", description="Send the records through their steps again.")] = False,
    dismiss: Annotated[
        bool, typer.Option("--dismiss", description="Give the records up, and list them no more.")
    ] = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> int:
    from .applications import dead

    return dead(program, servers, step, records or [], again=again, gives_up=dismiss, yes=yes, output=output)


def _reset(
    program: Program,
    to: Annotated[str, typer.Option(metavar="start|end|@TIME", description="Where to begin in the inputs.")] = "start",
    inputs: Annotated[
        list[str] | None,
        typer.Option(
            "--input", metavar="TOPIC", description="Only this input, and the stores that it feeds; repeatable."
        ),
    ] = None,
    accepted: Annotated[
        list[str] | None,
        typer.Option(
            "--accept-loss",
            metavar="TOPIC",
            description="Give up the state from records that this input has lost; repeatable.",
        ),
    ] = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .releases import reset

    reset(program, servers, to, inputs or [], accepted or [], dry_run=dry_run, yes=yes)


def _rebuild(
    program: Program,
    stores: Annotated[
        list[str] | None,
        typer.Option(
            "--store",
            metavar="NAME",
            description="This store; repeatable. Default: all that are new, changed or lack input",
        ),
    ] = None,
    data: Annotated[
        str, typer.Option(metavar="DIR", description="Directory for the work in progress.")
    ] = "ottla-streams",
    skips_failed: Annotated[
        bool, typer.Option("--skip-failed", description="Apply on_error even if a call of another service fails.")
    ] = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .releases import rebuild

    rebuild(program, servers, stores or [], data, skips_failed=skips_failed, dry_run=dry_run, yes=yes)


def _plan(
    program: Program,
    accepts: Annotated[
        bool, typer.Option("--accept", description="Let workers start with the stores that are incomplete.")
    ] = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> int:
    from .releases import plan

    return plan(program, servers, output, accepts=accepts)


def _show(program: Program) -> None:
    from .run import load_app

    print(load_app(program))
