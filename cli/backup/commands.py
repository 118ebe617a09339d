"""The subcommands of `ottla backup`, with their options and help texts."""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.messages import counted, eprint

from ..help import command_group
from ..options import (
    DEFAULT_SERVERS,
    DryRun,
    OutputOption,
    SecretFile,
    Servers,
    TopicPattern,
    Yes,
    checked_pattern,
    confirm,
    examples,
    size_in_bytes,
    without_units,
)
from ..output import Output

if TYPE_CHECKING:
    from ottla.backup.locations import BackupLocation
    from ottla.client.client import Client

Where = Annotated[
    str,
    typer.Argument(metavar="DIR", description="Directory with the backups, or s3://BUCKET/PREFIX of an object store."),
]
Endpoint = Annotated[str, typer.Option(metavar="URL", description="Endpoint of the object store. Default: Amazon S3")]
Region = Annotated[str, typer.Option(metavar="NAME", description="Region of the bucket.")]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        description="File with aws_access_key_id and aws_secret_access_key. Default: the variables of these names",
    ),
]
Name = Annotated[
    str | None, typer.Option("--backup", metavar="NAME", description="Name of a backup, as `ls` shows it.")
]
ClusterId = Annotated[
    str | None,
    typer.Option("--cluster", metavar="ID", description="In a remote store: the cluster whose backups are meant."),
]


def backup_app() -> typer.Typer:
    """Build the command group `ottla backup`."""
    app = command_group(
        "Back up a running cluster, and restore it.",
        examples("ottla backup create /backups/ottla", "ottla backup ls /backups/ottla"),
    )
    app.command(
        "create",
        description="Back up topics, group offsets, queue state, settings and users. Data in DIR is not copied again.",
        epilog=examples("ottla backup create /backups/ottla", "ottla backup create /backups/ottla --rate 20MB"),
    )(_create)
    app.command(
        "ls", description="List the backups in a directory.", epilog=examples("ottla backup ls /backups/ottla")
    )(_ls)
    app.command(
        "verify",
        description="Read all files, and report damaged, missing or unexpected ones. The exit code is then 1.",
        epilog=examples("ottla backup verify /backups/ottla"),
    )(_verify)
    app.command(
        "restore",
        description="Restore a backup into a new cluster, or beside existing topics. If interrupted, run it again.",
        epilog=examples(
            "ottla backup restore /backups/ottla", "ottla backup restore /backups/ottla --topic orders --as old."
        ),
    )(_restore)
    app.command(
        "rm",
        description=(
            "Delete old backups for good, and files that no other one uses. Do not create a backup there meanwhile."
        ),
        epilog=examples("ottla backup rm /backups/ottla --keep 30"),
    )(_rm)
    return app


def _location(where: str, endpoint: str, region: str, key_file: Path | None) -> "BackupLocation":
    from ottla.objects.access import BadAccess, is_bucket_url

    try:
        is_bucket = is_bucket_url(where)
    except BadAccess as error:
        raise UsageProblem(error.message, hint=error.hint) from None
    if not is_bucket:
        from ottla.backup.locations import DirectoryLocation

        return DirectoryLocation(Path(where))
    from ottla.backup.object_store import StoreAccess, open_store

    return open_store(where, StoreAccess(endpoint, region, key_file))


async def _resolved(
    location: "BackupLocation", cluster: str | None, name: str | None, client: "Client | None" = None
) -> "BackupLocation":
    """If ``location`` is a remote store, return its folder with one cluster's backups. Otherwise return it as is."""
    from ottla.backup.in_store import choose_location, store_at

    if (store := await store_at(location, cluster)) is None:
        return location
    target = None if client is None else client.cluster.latest
    return await choose_location(store, cluster, name, target_id=None if target is None else target.cluster_id)


def _create(
    where: Where,
    topic: TopicPattern = None,
    metadata: Annotated[
        bool, typer.Option("--metadata", description="Only settings, users and permissions, without any record.")
    ] = False,
    rate: Annotated[
        int | None,
        typer.Option(
            metavar="SIZE", parser=size_in_bytes, description="Limit reads to this many bytes per second, such as 20MB."
        ),
    ] = None,
    endpoint: Endpoint = "",
    region: Region = "",
    key_file: KeyFile = None,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ottla.backup.create import BackupSelection, create
    from ottla.backup.in_store import own_location, store_at

    from ..sdk import with_client

    wanted = BackupSelection(checked_pattern(topic), not metadata, rate or None)
    location = _location(where, endpoint, region, key_file)

    async def run(client: "Client") -> None:
        store = await store_at(location)
        await create(client, location if store is None else await own_location(client, store), wanted)

    with_client(servers, run, secret_file=secret_file)


def _restore(
    where: Where,
    topic: TopicPattern = None,
    prefix: Annotated[
        str, typer.Option("--as", metavar="PREFIX.", description="Prefix for the names of restored topics and groups.")
    ] = "",
    name: Name = None,
    configs: Annotated[
        list[str] | None,
        typer.Option(
            "-c", "--config", metavar="KEY=VALUE", description="Override a setting of all topics; may be repeated."
        ),
    ] = None,
    cluster: ClusterId = None,
    latest: Annotated[
        bool,
        typer.Option(
            "--latest",
            description="From a remote store: also the records uploaded after the backup. Works after a restore, too.",
        ),
    ] = False,
    take_over: Annotated[
        bool,
        typer.Option(
            "--take-over",
            description="From a remote store: this cluster owns the old parts, and deletes them as its own.",
        ),
    ] = False,
    skip_missing: Annotated[
        bool,
        typer.Option("--skip-missing", description="From a remote store: begin each log after its last lost part."),
    ] = False,
    insecure: Annotated[
        bool, typer.Option("--insecure", description="Restore the backup of a secured cluster into an open one.")
    ] = False,
    endpoint: Endpoint = "",
    region: Region = "",
    key_file: KeyFile = None,
    secret_file: SecretFile = None,
    servers: Servers = DEFAULT_SERVERS,
    yes: Annotated[
        bool,
        typer.Option("-y", "--yes", description="Accepted for scripts. A restore replaces no topic, so it never asks."),
    ] = False,
) -> None:
    from ottla.backup.restore import RestoreSelection, restore

    from ..cluster.start import parse_pairs
    from ..sdk import with_client

    overrides = without_units(parse_pairs(configs or []))
    wanted = RestoreSelection(
        name, checked_pattern(topic), prefix, overrides, latest, take_over, skip_missing, insecure
    )
    location = _location(where, endpoint, region, key_file)

    async def run(client: "Client") -> None:
        await restore(client, await _resolved(location, cluster, name, client), wanted)

    with_client(servers, run, secret_file=secret_file)


def _ls(
    where: Where,
    endpoint: Endpoint = "",
    region: Region = "",
    key_file: KeyFile = None,
    output: OutputOption = Output.table,
) -> None:
    from ottla.backup.in_store import locations_in, store_at

    from ..sdk import run_async
    from .show import list_backups

    location = _location(where, endpoint, region, key_file)
    if "://" not in where and not os.path.lexists(where):
        raise NotFound(f"there is no directory {where}.", hint=f"Create a backup: ottla backup create {where}")

    async def run() -> None:
        store = await store_at(location)
        await list_backups(location, output, () if store is None else await locations_in(store))

    run_async(run())


def _verify(
    where: Where,
    name: Name = None,
    cluster: ClusterId = None,
    endpoint: Endpoint = "",
    region: Region = "",
    key_file: KeyFile = None,
) -> int:
    from ..sdk import run_async
    from .show import verify

    location = run_async(_resolved(_location(where, endpoint, region, key_file), cluster, name))
    return run_async(verify(location, name))


def _rm(
    where: Where,
    names: Annotated[
        list[str] | None, typer.Argument(metavar="[NAME...]", description="Names that `ls` shows.")
    ] = None,
    keep: Annotated[
        int | None,
        typer.Option(
            ge=0, metavar="N", description="Keep the newest N and the newest full backup. 0 deletes every backup."
        ),
    ] = None,
    cluster: ClusterId = None,
    endpoint: Endpoint = "",
    region: Region = "",
    key_file: KeyFile = None,
    dry_run: DryRun = False,
    yes: Yes = False,
) -> None:
    from ..sdk import run_async
    from .show import chosen, loss_of, remove

    location = run_async(_resolved(_location(where, endpoint, region, key_file), cluster, names[0] if names else None))
    old = run_async(chosen(location, names or [], keep))
    if not old:
        eprint("There is nothing to remove.")
        return
    loss = run_async(loss_of(location, old))
    if dry_run:
        eprint(f"Would remove {', '.join(old)}. {loss}")
        return
    confirm(f"{loss} Remove {counted(len(old), 'backup')} from {location}?", yes)
    run_async(remove(location, old))
