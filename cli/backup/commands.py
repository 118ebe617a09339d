"""The options of `ottla backup`."""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ..options import DEFAULT_SERVERS, DryRun, OutputOption, Servers, Yes, confirm, examples, size_in_bytes
from ..output import Output, counted, talk
from ..problems import NotFound, UsageProblem

if TYPE_CHECKING:
    from .locations import BackupLocation

Where = Annotated[
    str, typer.Argument(metavar="DIR", help="Directory with the backups, or s3://BUCKET/PREFIX of an object store.")
]
Endpoint = Annotated[str, typer.Option(metavar="URL", help="Endpoint of the object store. Default: Amazon S3")]
Region = Annotated[str, typer.Option(metavar="NAME", help="Region of the bucket.")]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="File with aws_access_key_id and aws_secret_access_key. Default: the variables of these names",
    ),
]
Topics = Annotated[
    str | None, typer.Option("--topic", metavar="RE", help="Only topics whose whole name matches. Default: all")
]
Name = Annotated[str | None, typer.Option("--backup", metavar="NAME", help="Name of a backup, as `ls` shows it.")]
Secret = Annotated[
    Path | None,
    typer.Option("--secret-file", metavar="FILE", help="The cluster's secret, instead of a login as a super user."),
]


def backup_app() -> typer.Typer:
    """Build the command group `ottla backup`."""
    app = typer.Typer(
        help="Back up a running cluster, and restore it.",
        epilog=examples("ottla backup create /backups/ottla", "ottla backup ls /backups/ottla"),
        no_args_is_help=True,
        rich_markup_mode=None,
    )
    app.command(
        "create",
        help="Back up topics, group offsets, queue state, settings and users. Data in DIR is not copied again.",
        epilog=examples("ottla backup create /backups/ottla", "ottla backup create /backups/ottla --rate 20MB"),
    )(_create)
    app.command("ls", help="List the backups in a directory.", epilog=examples("ottla backup ls /backups/ottla"))(_ls)
    app.command(
        "verify",
        help="Read all files, and report damaged, missing or unexpected ones. The exit code is then 1.",
        epilog=examples("ottla backup verify /backups/ottla"),
    )(_verify)
    app.command(
        "restore",
        help="Restore a backup into a new cluster, or beside existing topics. If interrupted, run it again.",
        epilog=examples(
            "ottla backup restore /backups/ottla", "ottla backup restore /backups/ottla --topic orders --as old."
        ),
    )(_restore)
    app.command(
        "rm",
        help="Remove old backups, and files that no other one uses. Do not create a backup there meanwhile.",
        epilog=examples("ottla backup rm /backups/ottla --keep 30"),
    )(_rm)
    return app


def _location(where: str, endpoint: str, region: str, key_file: Path | None) -> "BackupLocation":
    scheme, is_url, _ = where.partition("://")
    if not is_url:
        from .locations import DirectoryLocation

        return DirectoryLocation(Path(where))
    if scheme != "s3":
        raise UsageProblem(f"{where} is neither a directory nor s3://BUCKET/PREFIX.")
    from .object_store import StoreAccess, open_store

    return open_store(where, StoreAccess(endpoint, region, key_file))


def _checked(pattern: str | None) -> str | None:
    """Return the pattern. Raises UsageProblem if it is invalid."""
    from ottla.protocol.topic_patterns import BadPattern, check_pattern

    try:
        check_pattern(pattern or "")
    except BadPattern as error:
        raise UsageProblem(str(error)) from error
    return pattern


def _plain(configs: dict[str, str]) -> dict[str, str]:
    """Return settings with Kafka's plain numbers. Raises UsageProblem."""
    from ottla.protocol.units import plain_setting

    try:
        return {name: plain_setting(name, value) for name, value in configs.items()}
    except ValueError as error:
        raise UsageProblem(str(error)) from error


def _create(
    where: Where,
    topic: Topics = None,
    metadata: Annotated[
        bool, typer.Option("--metadata", help="Only settings, users and permissions, without any record.")
    ] = False,
    rate: Annotated[
        int | None,
        typer.Option(
            metavar="SIZE", parser=size_in_bytes, help="Limit reads to this many bytes per second, such as 20MB."
        ),
    ] = None,
    endpoint: Endpoint = "",
    region: Region = "",
    key_file: KeyFile = None,
    secret_file: Secret = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from ..sdk import with_client
    from .create import BackupSelection, create

    wanted = BackupSelection(_checked(topic), not metadata, rate or None)
    location = _location(where, endpoint, region, key_file)
    with_client(servers, lambda client: create(client, location, wanted), secret_file=secret_file)


def _restore(
    where: Where,
    topic: Topics = None,
    prefix: Annotated[
        str, typer.Option("--as", metavar="PREFIX.", help="Prefix for the names of restored topics and groups.")
    ] = "",
    name: Name = None,
    configs: Annotated[
        list[str] | None,
        typer.Option("-c", "--config", metavar="KEY=VALUE", help="Override a setting of all topics; may be repeated."),
    ] = None,
    endpoint: Endpoint = "",
    region: Region = "",
    key_file: KeyFile = None,
    secret_file: Secret = None,
    servers: Servers = DEFAULT_SERVERS,
    yes: Annotated[
        bool, typer.Option("-y", "--yes", help="Accepted for scripts. A restore replaces no topic, so it never asks.")
    ] = False,
) -> None:
    from ..cluster.start import parse_pairs
    from ..sdk import with_client
    from .restore import RestoreSelection, restore

    wanted = RestoreSelection(name, _checked(topic), prefix, _plain(parse_pairs(configs or [])))
    location = _location(where, endpoint, region, key_file)
    with_client(servers, lambda client: restore(client, location, wanted), secret_file=secret_file)


def _ls(
    where: Where,
    endpoint: Endpoint = "",
    region: Region = "",
    key_file: KeyFile = None,
    output: OutputOption = Output.table,
) -> None:
    from ..sdk import run_async
    from .show import list_backups

    if "://" not in where and not os.path.lexists(where):
        raise NotFound(f"there is no directory {where}.", hint=f"Create a backup: ottla backup create {where}")
    run_async(list_backups(_location(where, endpoint, region, key_file), output))


def _verify(
    where: Where, name: Name = None, endpoint: Endpoint = "", region: Region = "", key_file: KeyFile = None
) -> int:
    from ..sdk import run_async
    from .show import verify

    return run_async(verify(_location(where, endpoint, region, key_file), name))


def _rm(
    where: Where,
    names: Annotated[list[str] | None, typer.Argument(metavar="[NAME...]", help="Names that `ls` shows.")] = None,
    keep: Annotated[
        int | None, typer.Option(min=0, metavar="N", help="Remove all but the newest N, and the newest full backup.")
    ] = None,
    endpoint: Endpoint = "",
    region: Region = "",
    key_file: KeyFile = None,
    dry_run: DryRun = False,
    yes: Yes = False,
) -> None:
    from ..sdk import run_async
    from .show import chosen, needed_files, remove

    location = _location(where, endpoint, region, key_file)
    old = run_async(chosen(location, names or [], keep))
    if dry_run and old:
        run_async(needed_files(location, old))
    if dry_run or not old:
        talk(f"Would remove {', '.join(old)}." if old else "There is nothing to remove.")
        return
    confirm(f"Remove {counted(len(old), 'backup')} from {location}?", yes)
    run_async(remove(location, old))
