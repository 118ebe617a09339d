"""Declares the subcommands of `ottla queue` and their options."""

from typing import Annotated

import typer

from ..help import command_group
from ..options import DEFAULT_SERVERS, OutputOption, Servers, Topic, Watch, Yes, examples, seconds
from ..output import Output
from ..records.commands import RawInputOption

Group = Annotated[str, typer.Option("-g", "--group", description="Name of the group that consumes the queue.")]
Key = Annotated[str | None, typer.Option("--key", metavar="KEY", description="Only the jobs with this key.")]


def queue_app() -> typer.Typer:
    """Build the command group `ottla queue`."""
    app = command_group(
        "Use topics as work queues. Each record goes to one worker of a group.",
        examples("ottla queue work jobs -g workers -- ./resize.sh", "ottla queue show jobs -g workers"),
    )
    app.command(
        "ls",
        description="List the queues: groups with the topics that they consume.",
        epilog=examples("ottla queue ls"),
    )(_ls)
    app.command(
        "show",
        description="Show the workers, the jobs and the keys with the most waiting jobs of a queue.",
        epilog=examples("ottla queue show jobs -g workers -w"),
    )(_show)
    app.command(
        "put",
        description="Send each line of standard input as a job.",
        epilog=examples("ottla queue put jobs", "ottla queue put jobs --delay 10m"),
    )(_put)
    app.command(
        "work",
        description=(
            "Run a Python function or a program for each job. A program has the value as its standard input. Exit "
            "code 0: done. 65: rejected, with the last line of stderr as the reason. Others: retried later."
        ),
        epilog=examples(
            "ottla queue work jobs -g workers -c 8 -- ./resize.sh",
            "ottla queue work jobs -g workers --processes 4 --timeout 5m tasks:resize",
        ),
    )(_work)
    app.command(
        "dead",
        description="List the dead letters of a queue: jobs that failed permanently. --retry redelivers them.",
        epilog=examples(
            "ottla queue dead jobs -g workers --retry", "ottla queue dead jobs -g workers --key tenant-7 --retry"
        ),
    )(_dead)
    app.command(
        "set",
        description="Change how jobs are delivered.",
        epilog=examples(
            "ottla queue set -g workers --attempts 3 --lock 2m --retry 5s,10m",
            "ottla queue set -g workers --rate 100 --key-concurrency 5 --key-rate 10",
        ),
    )(_set)
    app.command(
        "pause",
        description="Pause delivery. Workers finish their running jobs.",
        epilog=examples("ottla queue pause jobs -g workers", "ottla queue pause jobs -g workers --key tenant-7"),
    )(_pause)
    app.command(
        "resume",
        description="Resume delivery. With --key, this also ends a postponement of that key.",
        epilog=examples("ottla queue resume jobs -g workers", "ottla queue resume jobs -g workers --key tenant-7"),
    )(_resume)
    return app


def _ls(servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> None:
    from .queues import list_all

    list_all(servers, output)


def _show(
    topic: Topic,
    group: Group,
    watch: Watch = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .queues import show

    show(servers, topic, group, watch, output)


def _put(
    topic: Topic,
    delay: Annotated[
        float | None,
        typer.Option("--delay", metavar="DURATION", parser=seconds, description="Delay delivery, such as 30s or 10m."),
    ] = None,
    separator: Annotated[
        str | None,
        typer.Option("-k", "--key-separator", metavar="TEXT", description="Each line is KEY, TEXT and the value."),
    ] = None,
    raw: RawInputOption = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..records.queue_jobs import put

    put(servers, topic, delay, separator, raw=raw)


def _work(
    topic: Topic,
    program: Annotated[
        list[str],
        typer.Argument(
            metavar="-- PROGRAM [ARG]... | MODULE:FUNCTION", description="The program or function for each job."
        ),
    ],
    group: Group,
    concurrency: Annotated[
        int, typer.Option("-c", "--concurrency", ge=1, le=1000, metavar="N", description="Run up to N jobs at a time.")
    ] = 1,
    processes: Annotated[
        int | None,
        typer.Option(ge=1, le=1000, metavar="N", description="Run the function in N processes, a job in each."),
    ] = None,
    timeout: Annotated[
        float | None,
        typer.Option(
            metavar="DURATION",
            parser=seconds,
            description="Timeout of a job, such as 30s or 5m. Its process is killed.",
        ),
    ] = None,
    rate: Annotated[
        float | None, typer.Option(metavar="N", description="Start at most N jobs per second in this worker.")
    ] = None,
    grace: Annotated[
        float | None,
        typer.Option(
            metavar="DURATION", parser=seconds, description="Time for running jobs after SIGTERM. Default: 25s"
        ),
    ] = None,
    limit: Annotated[
        int | None, typer.Option("-n", "--limit", ge=1, metavar="N", description="Exit after N jobs.")
    ] = None,
    around: Annotated[
        str,
        typer.Option(metavar="MODULE:FUNCTION", description="Run each job in the context manager that this returns."),
    ] = "",
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..records.queue_jobs import WorkOptions, work

    options = WorkOptions(topic, group, tuple(program), concurrency, timeout, limit, processes, rate, grace, around)
    if code := work(servers, options):
        raise typer.Exit(code)


def _dead(
    topic: Topic,
    group: Group,
    retry: Annotated[
        bool, typer.Option("--retry", description="Redeliver the jobs to this group, with their attempts reset.")
    ] = False,
    key: Key = None,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .queues import list_dead, retry_dead

    if retry:
        retry_dead(servers, topic, group, key, yes=yes)
    else:
        list_dead(servers, topic, group, key, output)


def _set(
    group: Group,
    attempts: Annotated[
        int | None, typer.Option(ge=1, le=1000, metavar="N", description="Dead-letter a job after N attempts.")
    ] = None,
    lock: Annotated[
        float | None,
        typer.Option(
            metavar="DURATION",
            parser=seconds,
            description="Lock duration, such as 2m: a worker that is silent this long loses its job.",
        ),
    ] = None,
    retry: Annotated[
        str | None,
        typer.Option(metavar="DURATION,DURATION", description="Initial and maximum retry backoff, such as 1s,10m."),
    ] = None,
    dead_letters: Annotated[
        str | None,
        typer.Option(
            metavar="TOPIC", description="Dead-letter topic, whose name begins with dlq. 'dlq.*': one for each topic."
        ),
    ] = None,
    start: Annotated[
        str | None,
        typer.Option(
            metavar="PLACE",
            description="Begin new topics at earliest, latest, or by_duration:PT1H, the jobs of the last hour.",
        ),
    ] = None,
    ordered: Annotated[
        bool | None,
        typer.Option("--ordered/--unordered", description="Run jobs with equal keys one at a time, in order."),
    ] = None,
    rate: Annotated[
        float | None,
        typer.Option(metavar="N", description="Deliver at most N jobs per second to all workers. 0: no limit."),
    ] = None,
    key_concurrency: Annotated[
        int | None,
        typer.Option(
            ge=0, le=10_000, metavar="N", description="Run at most N jobs of each key at a time. 0: no limit."
        ),
    ] = None,
    key_rate: Annotated[
        float | None,
        typer.Option(metavar="N", description="Deliver at most N jobs of each key per second. 0: no limit."),
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .queues import change

    change(
        servers,
        group,
        retry,
        attempts=attempts,
        lock_s=lock,
        dead_letters=dead_letters,
        start=start,
        ordered=ordered,
        rate=rate,
        key_concurrency=key_concurrency,
        key_rate=key_rate,
    )


def _pause(topic: Topic, group: Group, key: Key = None, servers: Servers = DEFAULT_SERVERS) -> None:
    from .queues import pause

    pause(servers, topic, group, key, paused=True)


def _resume(topic: Topic, group: Group, key: Key = None, servers: Servers = DEFAULT_SERVERS) -> None:
    from .queues import pause

    pause(servers, topic, group, key, paused=False)
