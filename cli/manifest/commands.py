"""The options of `ottla apply` and `ottla export`."""

from pathlib import Path
from typing import Annotated

import typer

from ottla.common.command_errors import UsageProblem

from ..options import DEFAULT_SERVERS, DryRun, Servers


def apply_command(
    file: Annotated[Path, typer.Argument(metavar="FILE", description="A TOML file, as `ottla export` prints it.")],
    dry_run: DryRun = False,
    check: Annotated[
        bool, typer.Option("--check", description="Change nothing, and exit with 1 on a difference.")
    ] = False,
    prune: Annotated[
        list[str] | None,
        typer.Option(
            metavar="PREFIX", description="Remove what has this prefix and is not in the file; may be repeated."
        ),
    ] = None,
    data_loss: Annotated[
        bool, typer.Option("--allow-data-loss", description="Allow changes that delete records.")
    ] = False,
    key_moves: Annotated[
        bool, typer.Option("--allow-key-moves", description="Allow adding partitions, which moves keys.")
    ] = False,
    servers: Servers = DEFAULT_SERVERS,
) -> int:
    """Run `ottla apply`."""
    from .plan import DATA_LOSS, KEY_MOVES
    from .run import apply

    allowed = [DATA_LOSS] * data_loss + [KEY_MOVES] * key_moves
    return apply(servers, file, _prefixes(prune), allowed, dry_run=dry_run, check=check)


def export_command(
    prefix: Annotated[
        list[str] | None,
        typer.Option("--prefix", metavar="PREFIX", description="Only names with this prefix; may be repeated."),
    ] = None,
    schemas: Annotated[
        Path | None,
        typer.Option(metavar="DIR", description="Write schemas to files in this directory. Default: inline"),
    ] = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    """Run `ottla export`."""
    from .run import export

    export(servers, _prefixes(prefix) or ("",), schemas)


def _prefixes(given: list[str] | None) -> tuple[str, ...]:
    prefixes = tuple(each.strip().removesuffix("*") for each in given or ())
    for prefix in prefixes:
        # An unset shell variable must not select everything, or turn a following --dry-run into the prefix.
        if not prefix or "*" in prefix or prefix.startswith("--"):
            raise UsageProblem(f"{prefix!r} is not a prefix", hint="Give the beginning of names, such as 'pay.'")
    return prefixes
