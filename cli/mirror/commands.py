"""Declares the subcommands of `ottla mirror` and their options."""

from pathlib import Path
from typing import Annotated

import typer

from ..help import command_group
from ..options import DEFAULT_SERVERS, OutputOption, SecretFile, Servers, TopicPattern, Yes, checked_pattern, examples
from ..output import Output

File = Annotated[
    Path | None, typer.Argument(metavar="[FILE]", description="TOML file with the settings.", show_default=False)
]
Name = Annotated[
    str | None, typer.Option("--name", metavar="NAME", description="Name of the mirror. Default: the only one")
]
SETTINGS = """\b
Settings in FILE:
  from = "kafka1:9092,kafka2:9092"
  name = "main"
  topics = ["shop.*"]
  exclude = [".*-test"]
  exclude_groups = ["console-consumer-.*"]
  skip = ["acls", "quotas", "users", "schemas"]
  registry = "http://registry:8081"
  http = "old1:7080"
  rate = "50MB"
  rack = "zone-a"
  insecure = false
  [login]   mechanism, user, password_file, token_file
  [tls]     ca, cert, key
"""


def mirror_app() -> typer.Typer:
    """Build the command group `ottla mirror`."""
    app = command_group(
        "Copy a Kafka or Ottla cluster at equal offsets.",
        examples("ottla mirror run --from kafka1:9092", "ottla mirror show"),
    )
    app.command(
        "run",
        description=("Copy topics, groups, schemas and permissions until Ctrl-C. Topics are read-only until promoted."),
        epilog=SETTINGS + "\n" + examples("ottla mirror run --from kafka1:9092", "ottla mirror run mirror.toml"),
    )(_run)
    app.command(
        "show",
        description=(
            "Show the lag, and everything that does not arrive. It needs neither the source nor the mirror's process."
        ),
        epilog=examples("ottla mirror show", "ottla mirror show -o json"),
    )(_show)
    app.command(
        "switch",
        description=(
            "Let this standby cluster and the primary exchange roles. Nothing is lost, and SDK programs follow."
        ),
        epilog=examples("ottla mirror switch --servers standby1:7080", "ottla mirror switch --cancel"),
    )(_switch)
    app.command(
        "failover",
        description="The primary is lost: depose it, and let this standby cluster take over at its last cut.",
        epilog=examples("ottla mirror failover --servers standby1:7080"),
    )(_failover)
    app.command(
        "drill",
        description="Make this standby cluster writable for a test. The primary is not touched.",
        epilog=examples("ottla mirror drill --servers standby1:7080", "ottla mirror drill --end"),
    )(_drill)
    app.command(
        "resend",
        description=(
            "Append the records of removed.* topics to their topics at the primary, unless they are there already."
        ),
        epilog=examples("ottla mirror resend removed.20270101-120000-000.orders"),
    )(_resend)
    app.command(
        "promote",
        description=("Let mirrored topics take records, once the source is quiet. For a standby cluster, use switch."),
        epilog=examples("ottla mirror promote", "ottla mirror promote --topic 'shop.*'"),
    )(_promote)
    app.command(
        "resync",
        description="Make stopped partitions equal to the source again. Records that only this cluster has are saved.",
        epilog=examples("ottla mirror resync", "ottla mirror resync --promoted"),
    )(_resync)
    app.command(
        "return",
        description="Go back to Apache Kafka: send the records since the promotion, and move the groups there.",
        epilog=examples("ottla mirror return --to kafka1:9092", "ottla mirror return mirror.toml"),
    )(_return)
    return app


def _run(
    file: File = None,
    source: Annotated[
        str | None, typer.Option("--from", metavar="HOST:PORT,...", description="Kafka ports of the cluster to copy.")
    ] = None,
    name: Annotated[
        str | None, typer.Option("--name", metavar="NAME", description="Name of the mirror. Default: main")
    ] = None,
    insecure: Annotated[
        bool, typer.Option("--insecure", description="Copy a secured cluster into an open one.")
    ] = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    import logging

    from msgspec.structs import replace

    from ottla.mirror.process import run
    from ottla.mirror.settings import read_settings

    from ..sdk import with_client

    settings = read_settings(file, source, name)
    settings = replace(settings, insecure=insecure or settings.insecure)
    logging.basicConfig(format="%(asctime)s %(message)s", level=logging.INFO)
    logging.getLogger("ottla.client").setLevel(logging.ERROR)  # the mirror reports what fails
    with_client(servers, lambda client: run(client, settings), secret_file=secret_file)


def _show(
    name: Name = None,
    output: OutputOption = Output.table,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..sdk import with_client
    from .show import show

    with_client(servers, lambda client: show(client, name, output), secret_file=secret_file)


def _switch(
    cancel: Annotated[
        bool, typer.Option("--cancel", description="Cancel an unfinished switch, at either cluster.")
    ] = False,
    name: Name = None,
    yes: Yes = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..sdk import with_client
    from .sites import cancel_switch, switch

    with_client(
        servers, lambda it: cancel_switch(it, name) if cancel else switch(it, name, yes=yes), secret_file=secret_file
    )


def _failover(
    force: Annotated[
        bool, typer.Option("--force", description="Also if this cluster is deposed, or has no complete cut.")
    ] = False,
    name: Name = None,
    yes: Yes = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..sdk import with_client
    from .sites import failover

    with_client(servers, lambda client: failover(client, name, force=force, yes=yes), secret_file=secret_file)


def _drill(
    end: Annotated[
        bool, typer.Option("--end", description="Remove all that the drill has created, and copy again.")
    ] = False,
    name: Name = None,
    yes: Yes = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..sdk import with_client
    from .sites import drill, end_drill

    with_client(servers, lambda client: (end_drill if end else drill)(client, name, yes=yes), secret_file=secret_file)


def _resend(
    topics: Annotated[
        list[str], typer.Argument(metavar="TOPIC...", description="Topics named removed.* in this cluster.")
    ],
    to: Annotated[
        str | None,
        typer.Option("--to", metavar="HOST:PORT,...", description="The primary. Default: as ottla status shows"),
    ] = None,
    force: Annotated[
        bool,
        typer.Option("--force", description="Also if a compacted or indexed topic has newer records of the same keys."),
    ] = False,
    yes: Yes = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from functools import partial

    from ottla.client.client import connect

    from ..sdk import owner_login, with_client
    from .sites import resend

    user, password = (None, None) if secret_file is None else owner_login(secret_file)
    other = partial(connect, user=user, password=password)
    with_client(servers, lambda it: resend(it, topics, to, other, force=force, yes=yes), secret_file=secret_file)


def _promote(
    topic: TopicPattern = None,
    force: Annotated[
        bool, typer.Option("--force", description="Go back to the last cut without the source, which is not deposed.")
    ] = False,
    name: Name = None,
    yes: Yes = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..sdk import with_client
    from .changes import promote

    pattern = checked_pattern(topic)
    with_client(
        servers, lambda client: promote(client, name, pattern, is_forced=force, yes=yes), secret_file=secret_file
    )


def _resync(
    topic: TopicPattern = None,
    promoted: Annotated[
        bool, typer.Option("--promoted", description="Also let promoted topics mirror the source again.")
    ] = False,
    name: Name = None,
    yes: Yes = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..sdk import with_client
    from .changes import resync

    pattern = checked_pattern(topic)
    with_client(
        servers, lambda client: resync(client, name, pattern, with_promoted=promoted, yes=yes), secret_file=secret_file
    )


def _return(
    file: File = None,
    to: Annotated[
        str | None,
        typer.Option("--to", metavar="HOST:PORT,...", description="Brokers of Kafka. Default: the mirror's source"),
    ] = None,
    topic: TopicPattern = None,
    append: Annotated[
        bool,
        typer.Option(
            "--append", description="Also if Kafka has got other records since the promotion: append to them."
        ),
    ] = False,
    name: Name = None,
    yes: Yes = False,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..sdk import with_client
    from .changes import go_back

    pattern = checked_pattern(topic)
    with_client(
        servers,
        lambda client: go_back(client, name, file, to, pattern, appends=append, yes=yes),
        secret_file=secret_file,
    )
