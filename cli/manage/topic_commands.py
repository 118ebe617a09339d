"""The subcommands of `ottla topic` and their options."""

from typing import Annotated

import typer

from ottla.common.messages import eprint

from ..help import command_group
from ..options import (
    DEFAULT_SERVERS,
    DryRun,
    IfNotExists,
    OutputOption,
    PartitionNumbers,
    Partitions,
    Servers,
    Topic,
    ValidateOnly,
    Yes,
    examples,
)
from ..output import Output

ForGood = Annotated[bool, typer.Option("--for-good", description="Bypass the trash, so that nothing can be undeleted.")]
InTrash = Annotated[
    str, typer.Argument(metavar="TOPIC", description="A name or an id from `ottla topic ls --deleted`.")
]


def topic_app() -> typer.Typer:
    """Build the command group `ottla topic`."""
    app = command_group(
        "Create, show, change and delete topics.", examples("ottla topic create orders", "ottla topic show orders")
    )
    app.command(
        "create",
        description="Create a topic.",
        epilog=examples("ottla topic create orders", "ottla topic create orders -p 12 -c retention.ms=7d"),
    )(_create)
    app.command("ls", description="List all topics.", epilog=examples("ottla topic ls"))(_ls)
    app.command(
        "show",
        description="Show a topic's settings, its partitions with their rates, and who writes and reads it.",
        epilog=examples("ottla topic show orders", "ottla topic show orders --keys 3"),
    )(_show)
    app.command(
        "set",
        description="Change settings of a topic.",
        epilog=examples(
            "ottla topic set orders retention.ms=7d segment.bytes=256MiB", "ottla topic set orders retention.ms="
        ),
    )(_set)
    app.command(
        "grow",
        description=(
            "Add partitions to a topic. Keys then move, so a compacted topic or an ordered queue must be empty."
        ),
        epilog=examples("ottla topic grow orders -p 24"),
    )(_grow)
    app.command(
        "trim",
        description="Delete the records before an offset or a time.",
        epilog=examples("ottla topic trim orders --to @-7d --dry-run", "ottla topic trim orders -p 0 --to 1700"),
    )(_trim)
    app.command(
        "scrub",
        description="Check all replicas of a topic now, and compare them. The exit code is 0 only if all are sound.",
        epilog=examples("ottla topic scrub orders", "ottla topic scrub orders -o json"),
    )(_scrub)
    app.command("rm", description="Delete a topic with its records.", epilog=examples("ottla topic rm orders"))(_rm)
    app.command(
        "undelete",
        description="Bring back a deleted topic, or the records that a trim or a lowered retention has removed.",
        epilog=examples("ottla topic undelete orders", "ottla topic undelete orders --as orders-old"),
    )(_undelete)
    app.command(
        "purge",
        description="Delete a topic's records from the trash for good.",
        epilog=examples("ottla topic purge orders"),
    )(_purge)
    return app


def _create(
    name: Topic,
    partitions: Partitions = None,
    replication: Annotated[
        int | None, typer.Option("-r", "--replication", ge=1, description="Number of replicas of each partition.")
    ] = None,
    configs: Annotated[
        list[str] | None,
        typer.Option("-c", "--config", metavar="KEY=VALUE", description="Set a setting of the topic; may be repeated."),
    ] = None,
    if_not_exists: IfNotExists = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .topics import create

    create(servers, name, partitions, replication, configs or [], if_not_exists)


def _ls(
    everything: Annotated[bool, typer.Option("-a", "--all", description="Also list the cluster's own topics.")] = False,
    deleted: Annotated[bool, typer.Option("--deleted", description="List the trash instead.")] = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .topics import list_all
    from .trash import list_deleted

    if deleted:
        list_deleted(servers, output)
    else:
        list_all(servers, output, everything)


def _show(
    name: Topic,
    everything: Annotated[
        bool, typer.Option("-a", "--all", description="Also list all settings, with their meaning.")
    ] = False,
    flow: Annotated[
        bool, typer.Option("--flow", description="Instead, show the flow through applications and connectors.")
    ] = False,
    keys: Annotated[
        int | None,
        typer.Option(
            "--keys", metavar="PARTITION", ge=0, description="Instead, sample a partition's most frequent keys."
        ),
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .topic_traffic import show_flow, show_keys
    from .topics import show

    if everything + flow + (keys is not None) > 1:
        raise typer.BadParameter("give only one of --all, --flow and --keys")
    if keys is not None:
        show_keys(servers, name, keys, output)
    elif flow:
        show_flow(servers, name, output)
    else:
        show(servers, name, everything, output)


def _set(
    name: Topic,
    pairs: Annotated[
        list[str], typer.Argument(metavar="KEY=VALUE...", description="New values. KEY= returns to the default.")
    ],
    dry_run: ValidateOnly = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..cluster.start import parse_pairs
    from .configs import change_topic_configs

    change_topic_configs(
        servers, name, {key: value or None for key, value in parse_pairs(pairs).items()}, dry_run, yes=yes
    )


def _grow(
    name: Topic,
    partitions: Annotated[int, typer.Option("-p", "--partitions", ge=1, description="New total number of partitions.")],
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .topics import grow

    grow(servers, name, partitions)


def _trim(
    name: Topic,
    to: Annotated[str, typer.Option("--to", metavar="end|OFFSET|@TIME", description="First record to keep.")],
    partitions: PartitionNumbers = None,
    for_good: ForGood = False,
    dry_run: DryRun = False,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .delete_records import confirm_and_trim, plan_trim, trim

    plan = plan_trim(servers, name, to, partitions or [])
    if not plan.records and not for_good:  # that also deletes what earlier trims have left in the trash
        eprint(f"{name} has no records before that position. Nothing to delete.")
    elif dry_run:
        trim(servers, plan, dry_run=True, for_good=for_good)
    else:
        confirm_and_trim(servers, plan, yes=yes, for_good=for_good)
    plan.show(output)


def _scrub(name: Topic, servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table) -> int:
    from .scrub import scrub

    return scrub(servers, name, output)


def _rm(
    name: Topic,
    for_good: ForGood = False,
    dry_run: DryRun = False,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .topics import preview_removal, remove

    if dry_run:
        preview_removal(servers, name, output)
        return
    remove(servers, name, yes=yes, for_good=for_good)


def _undelete(
    name: InTrash,
    new_name: Annotated[
        str | None, typer.Option("--as", metavar="NEW", description="The name of the new topic.")
    ] = None,
    trimmed: Annotated[
        bool, typer.Option("--trimmed", description="Take the trimmed records of a topic that was also deleted.")
    ] = False,
    skip_missing: Annotated[
        bool, typer.Option("--skip-missing", description="Go on if the trash lacks some records.")
    ] = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..sdk import with_client
    from .trash import undelete

    with_client(servers, lambda client: undelete(client, name, new_name, trimmed=trimmed, skip_missing=skip_missing))


def _purge(
    name: InTrash,
    dry_run: DryRun = False,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
    output: OutputOption = Output.table,
) -> None:
    from .trash import purge

    purge(servers, name, output, dry_run=dry_run, yes=yes)
