"""The subcommands of `ottla schema` and their options."""

from pathlib import Path
from typing import Annotated

import typer

from ..help import command_group
from ..options import DEFAULT_SERVERS, DryRun, OutputOption, Servers, Yes, examples
from ..output import Output

Subject = Annotated[
    str, typer.Argument(metavar="SUBJECT", description="Such as orders-value, for the values of orders.")
]
File = Annotated[
    Path,
    typer.Argument(
        metavar="FILE",
        description="An Avro schema, a JSON Schema or Protobuf messages; or a Python class, such as shop.models:Order.",
    ),
]


Kind = Annotated[
    str,
    typer.Option(
        "--type", metavar="TYPE", description="AVRO, JSON or PROTOBUF. Default: by the extension .json or .proto"
    ),
]
References = Annotated[
    list[str] | None,
    typer.Option(
        "--ref", metavar="NAME=SUBJECT:VERSION", description="A registered schema that the file refers to as NAME."
    ),
]


def schema_app() -> typer.Typer:
    """Build the command group `ottla schema`."""
    app = command_group(
        "Show, compare and register the schemas of records.",
        examples("ottla schema ls", "ottla schema add orders-value order.avsc"),
    )
    app.command("ls", description="List all subjects.", epilog=examples("ottla schema ls"))(_ls)
    app.command(
        "show",
        description="Print a schema.",
        epilog=examples("ottla schema show orders-value", "ottla schema show orders-value -v 3 --diff 2"),
    )(_show)
    app.command(
        "add",
        description="Register a schema as a new version.",
        epilog=examples("ottla schema add orders-value order.avsc"),
    )(_add)
    app.command(
        "check",
        description=(
            "Check a schema's compatibility with a subject or another file. Exits with 1 if it is incompatible."
        ),
        epilog=examples("ottla schema check orders-value shop.models:Order", "ottla schema check old.avsc new.avsc"),
    )(_check)
    app.command(
        "set",
        description="Change a setting, such as a subject's compatibility level.",
        epilog=examples("ottla schema set orders-value compatibility=FULL", "ottla schema set compatibility=NONE"),
    )(_set)
    app.command(
        "copy",
        description="Import the schemas of another registry, with their ids and settings. It can be repeated.",
        epilog=examples("ottla schema copy http://old:8081", "ottla schema copy http://old:8081 --dry-run"),
    )(_copy)
    app.command(
        "rm",
        description="Delete a subject, or one version. It still decodes old records, unless it is deleted permanently.",
        epilog=examples("ottla schema rm orders-value", "ottla schema rm orders-value -v 2 --for-good"),
    )(_rm)
    return app


def _ls(
    pattern: Annotated[str, typer.Argument(metavar="[PATTERN]", description="Such as 'orders*'.")] = "*",
    deleted: Annotated[bool, typer.Option("--deleted", description="Also list soft-deleted subjects.")] = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .schemas import list_all

    list_all(servers, pattern, output, deleted=deleted)


Version = Annotated[
    str, typer.Option("-v", "--version", metavar="VERSION", description="A version instead of the newest one.")
]


def _show(
    subject: Subject,
    version: Version = "latest",
    since: Annotated[
        str, typer.Option("--diff", metavar="VERSION", description="Show what has changed since this version.")
    ] = "",
    python: Annotated[bool, typer.Option("--python", description="Show an Avro schema as Python classes.")] = False,
    servers: Servers = DEFAULT_SERVERS,
    output: OutputOption = Output.table,
) -> None:
    from .schemas import show, show_changes, show_python

    if since:
        show_changes(servers, subject, since, version)
    elif python:
        show_python(servers, subject, version)
    else:
        show(servers, subject, version, output)


def _add(
    subject: Subject,
    file: File,
    kind: Kind = "",
    references: References = None,
    dry_run: DryRun = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .schemas import add

    add(servers, subject, file, kind, references or (), dry_run=dry_run)


def _check(
    subject: Annotated[
        str, typer.Argument(metavar="SUBJECT|OLD", description="A subject, or a file with the old schema.")
    ],
    file: File,
    kind: Kind = "",
    references: References = None,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .schemas import check

    check(servers, subject, file, kind, references or ())


def _set(
    words: Annotated[
        list[str],
        typer.Argument(
            metavar="[SUBJECT] NAME=VALUE",
            description="compatibility, compatibilityPolicy, mode or normalize. Without a subject: for all.",
        ),
    ],
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .schemas import set_one

    set_one(servers, words)


def _copy(
    url: Annotated[str, typer.Argument(metavar="URL", description="The other registry, such as http://old:8081.")],
    dry_run: DryRun = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .copy import copy

    copy(servers, url, dry_run=dry_run)


def _rm(
    subject: Subject,
    version: Annotated[str, typer.Option("-v", "--version", metavar="VERSION", description="Only this version.")] = "",
    for_good: Annotated[
        bool, typer.Option("--for-good", description="Delete permanently: old records cannot be decoded any more.")
    ] = False,
    yes: Yes = False,
    servers: Servers = DEFAULT_SERVERS,
) -> None:
    from .schemas import remove

    remove(servers, subject, version, for_good=for_good, yes=yes)
