"""Declares the subcommands of `ottla remote` and their options."""

from typing import Annotated

import typer

from ottla.common.messages import some_of

from ..help import command_group
from ..options import DEFAULT_SERVERS, OutputOption, SecretFile, Servers, Yes, confirm, examples
from ..output import Output


def remote_app() -> typer.Typer:
    """Build the command group `ottla remote`."""
    app = command_group(
        "Check the remote store, and bring back or purge deleted parts.", examples("ottla remote check")
    )
    app.command(
        "check",
        description="Report missing, damaged and unused objects in the remote store. The exit code is then 1.",
        epilog=examples("ottla remote check", "ottla remote check --deep -o json"),
    )(_check)
    app.command(
        "take-over",
        description="Let restored topics delete their parts in the old cluster's folders. Stop that cluster first.",
        epilog=examples("ottla remote take-over", "ottla remote take-over orders"),
    )(_take_over)
    app.command(
        "deleted",
        description="List the parts that wait for the end of their grace period, with their size and dates.",
        epilog=examples("ottla remote deleted"),
    )(_deleted)
    app.command(
        "undelete",
        description="Bring back a deleted topic with its uploaded records, within the grace period.",
        epilog=examples("ottla remote undelete orders", "ottla remote undelete orders --as orders-old"),
    )(_undelete)
    app.command(
        "purge",
        description="Delete for good the parts of topics that wait for the end of their grace period.",
        epilog=examples("ottla remote purge orders"),
    )(_purge)
    app.command(
        "resume",
        description="Let topics that have diverged from the store go on with the records in this cluster's logs.",
        epilog=examples("ottla remote resume orders"),
    )(_resume)
    return app


def _check(
    deep: Annotated[bool, typer.Option("--deep", description="Download every part, and check its checksums.")] = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> int:
    from ..sdk import with_client
    from .check import check_store, show_report

    return show_report(with_client(servers, lambda client: check_store(client, deep), secret_file=secret_file), output)


def _take_over(
    topics: Annotated[
        list[str] | None,
        typer.Argument(metavar="[TOPIC...]", description="Default: all that were restored from the store"),
    ] = None,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
) -> None:
    from ottla.backup.nodes import Nodes
    from ottla.backup.restored_parts import restored_names, take_over

    from ..sdk import with_client

    names = with_client(servers, lambda client: restored_names(Nodes(client), topics or []), secret_file=secret_file)
    confirm(f"Take over the parts of {some_of(names)}? The old cluster loses them.", yes)
    if error := with_client(servers, lambda client: take_over(Nodes(client), names), secret_file=secret_file):
        raise error


def _deleted(
    secret_file: SecretFile = None, servers: Servers = DEFAULT_SERVERS, output: OutputOption = Output.table
) -> None:
    from ottla.backup.pending_deletions import pending_deletions

    from ..sdk import with_client
    from .deleted import show_deletions

    show_deletions(with_client(servers, pending_deletions, secret_file=secret_file), output)


def _undelete(
    topic: Annotated[
        str, typer.Argument(metavar="TOPIC", description="Its name or id, or the folder CLUSTER/TOPIC-ID of any topic")
    ],
    name: Annotated[str | None, typer.Option("--as", metavar="NAME", description="Give it another name.")] = None,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ottla.backup.undelete import undelete

    from ..sdk import with_client

    with_client(servers, lambda client: undelete(client, topic, name), secret_file=secret_file)


def _purge(
    topics: Annotated[list[str], typer.Argument(metavar="TOPIC...", description="Their names or ids")],
    force: Annotated[
        bool, typer.Option("--force", description="Also delete parts that another cluster may use.")
    ] = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
) -> None:
    from ottla.backup.pending_deletions import chosen, pending_deletions, purge

    from ..sdk import with_client
    from .deleted import purge_question

    pending = with_client(servers, pending_deletions, secret_file=secret_file)
    wanted = list({each.name: each for topic in topics for each in chosen(pending, topic)}.values())
    confirm(purge_question(wanted), yes)
    with_client(servers, lambda client: purge(client, wanted, is_forced=force), secret_file=secret_file)


def _resume(
    topics: Annotated[list[str], typer.Argument(metavar="TOPIC...", description="Those that `ottla doctor` names")],
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
    yes: Yes = False,
) -> None:
    from ottla.backup.pending_deletions import resume

    from ..sdk import with_client

    confirm(
        f"Go on with this cluster's records of {some_of(topics)}? Other records that the remote store has for them are "
        "deleted after the grace period, and retention deletes parts again. The next hourly backup deletes all but "
        "the newest three backups. Never do this on a clone whose original is still needed.",
        yes,
    )
    with_client(servers, lambda client: resume(client, topics), secret_file=secret_file)
