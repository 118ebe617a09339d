"""Command-line options that several commands share, their parsers, and the confirmation prompt."""

import os
import shlex
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from ottla.common.command_errors import SERVERS_OPTION, UsageProblem
from ottla.common.messages import eprint
from ottla.common.units import DURATION, SIZE, amount, plain_setting

from .output import Output
from .problems import EXIT_FAILED
from .target import DEFAULT_SERVERS as DEFAULT_SERVERS, implicit_servers, name_cluster

COMPLETE_VARIABLE = "_OTTLA_COMPLETE"
"""A completion script runs `ottla` with this variable, and typer then prints the candidates."""


def or_current(context: typer.Context, parameter: typer.CallbackParam, value: str) -> str:
    """Replace the default of an address by the current cluster. An explicit one stays, even if it is the same."""
    source = context.get_parameter_source(parameter.name or "")
    if parameter.name == "servers":
        is_given = source is not None and source.name == "COMMANDLINE"
        SERVERS_OPTION.set(f" --servers {shlex.quote(value)}" if is_given else "")
    return implicit_servers() if source is not None and source.name == "DEFAULT" else value


def node_number(text: str | int) -> int:
    """Parse the number of a node, written as ``2`` or, as tables show it, ``n2``."""
    digits = str(text).strip().removeprefix("n")
    if not digits.isascii() or not digits.isdigit() or len(digits) > 10 or not 1 <= int(digits) < 1 << 31:
        raise typer.BadParameter(f"{text!r} is not the number of a node, such as 2 or n2")
    return int(digits)


def node_or_machine(text: str) -> str:
    """Parse a node's number, such as ``2`` or ``n2``, to its digits. Any other text is returned as a machine's name."""
    name = str(text).strip()
    return str(node_number(name)) if not name or name.removeprefix("n").isdigit() else name


def seconds(text: str | float) -> float:
    """Read a duration: a number of seconds, or one with a unit such as 5m."""
    with suppress(ValueError):
        in_ms = amount(str(text), DURATION)
        found = float(text) if in_ms is None else in_ms / 1000
        if 0 <= found < float("inf"):
            return found
    raise typer.BadParameter(f"{text!r} is not a duration such as 30, 30s or 5m")


def interval(text: str | float) -> float:
    """Parse a refresh interval, which must be from 0.1 s to an hour, into seconds."""
    found = seconds(text)
    if not 0.1 <= found <= 3600:
        raise typer.BadParameter(f"{text!r} is not from 0.1 s to 1h")
    return found


def size_in_bytes(text: str | int) -> int:
    """Read a size: a number of bytes, or one with a unit such as 64KiB."""
    try:
        found = amount(str(text), SIZE)
        size = int(text) if found is None else found
    except ValueError as error:
        raise typer.BadParameter(f"{text!r} is not a size such as 1000 or 64KiB") from error
    if size < 0:
        raise typer.BadParameter(f"{text!r} is below 0")
    return size


Rack = Annotated[
    str,
    typer.Option("--rack", envvar="OTTLA_CLIENT_RACK", description="Your rack. Records are read from a replica there."),
]
Servers = Annotated[
    str,
    typer.Option(
        "--servers",
        envvar="OTTLA_SERVERS",
        metavar="HOST:PORT,...",
        callback=or_current,
        description="HTTP addresses of one or more nodes of the cluster. `ottla use` changes the default.",
    ),
]
OutputOption = Annotated[Output, typer.Option("-o", "--output", description="Format of the output.")]
Yes = Annotated[bool, typer.Option("-y", "--yes", description="Do not ask for confirmation.")]
DryRun = Annotated[bool, typer.Option("--dry-run", description="Show what would change, and change nothing.")]
IfNotExists = Annotated[
    bool, typer.Option("--if-not-exists", description="Succeed if it exists with the given settings.")
]
Topic = Annotated[str, typer.Argument(metavar="TOPIC", description="Name of the topic.")]
TlsCert = Annotated[
    str | None,
    typer.Option(metavar="FILE", description="Certificate of the port. Default: one that the cluster issues"),
]
TlsKey = Annotated[str | None, typer.Option(metavar="FILE", description="Its key, unless that is in the same file.")]
TlsNames = Annotated[
    str | None, typer.Option(metavar="NAME,...", description="More names for the certificate that the cluster issues.")
]
SecretFile = Annotated[
    Path | None,
    typer.Option(
        "--secret-file", metavar="FILE", description="The cluster's secret, instead of a login as a super user."
    ),
]
Watch = Annotated[bool, typer.Option("-w", "--watch", description="Repeat every second until Ctrl-C.")]
WatchMoves = Annotated[bool, typer.Option("-w", "--watch", description="Wait until all replicas are moved.")]
ValidateOnly = Annotated[bool, typer.Option("--dry-run", description="Validate the change, but do not apply it.")]
ConfigFile = Annotated[
    Path | None,
    typer.Option("--config", metavar="FILE", description="TOML file of settings. Default: ./ottla.toml, if it exists"),
]
TopicPattern = Annotated[
    str | None, typer.Option("--topic", metavar="RE", description="Only topics whose whole name matches. Default: all")
]
PartitionNumbers = Annotated[
    list[int] | None,
    typer.Option("-p", "--partition", ge=0, description="Change only this partition; may be repeated. Default: all"),
]
Partitions = Annotated[int | None, typer.Option("-p", "--partitions", ge=1, description="Number of partitions.")]
DevDirectory = Annotated[
    Path | None,
    typer.Option(
        "--data", metavar="DIR", description="Directory of the cluster. Default: ./ottla-dev", show_default=False
    ),
]
NodeNumber = Annotated[
    int, typer.Argument(metavar="NODE", parser=node_number, description="Number of the node: 2 or n2.")
]


def export_rack(rack: str) -> None:
    """Make all clients of this process and of its child processes read from replicas in ``rack``."""
    if rack:
        os.environ["OTTLA_CLIENT_RACK"] = rack
    else:
        os.environ.pop("OTTLA_CLIENT_RACK", None)


def examples(*commands: str) -> str:
    r"""Format example commands as the epilog of a help text. ``\b`` keeps click from rewrapping them."""
    return "\n  ".join(("\b\nExamples:" if len(commands) > 1 else "\b\nExample:", *commands))


def checked_pattern(pattern: str | None) -> str | None:
    """Validate a regular expression for topic names, and return it. Raises UsageProblem if it is invalid."""
    from ottla.protocol.topic_patterns import BadPattern, check_pattern

    try:
        check_pattern(pattern or "")
    except BadPattern as error:
        raise UsageProblem(str(error)) from error
    return pattern


def without_units[T](changes: Mapping[str, T]) -> dict[str, T | str]:
    """Convert setting values such as 7d or 1GiB to the plain numbers that Kafka expects. Raises UsageProblem."""
    try:
        return {
            name: plain_setting(name, value) if isinstance(value, str) else value for name, value in changes.items()
        }
    except ValueError as error:
        raise UsageProblem(str(error)) from error


def is_terminal() -> bool:
    """Return whether a person can see a question and answer it. A background job would be stopped by it."""
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    with suppress(OSError):
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    return True


def ask(question: str, *, hide_input: bool = False, confirmation_prompt: bool = False) -> str:
    """Ask for a line of text. Without ``value_proc``, typer would validate the response with pydantic."""
    response: str = typer.prompt(
        question, hide_input=hide_input, confirmation_prompt=confirmation_prompt, err=True, value_proc=str
    )
    return response


def confirm(question: str, yes: bool, facts: Iterable[str] = ()) -> None:
    """Name the cluster and the ``facts``, and ask, unless ``yes``. Without a confirmation, exit with code 1."""
    if yes:
        return
    name_cluster()
    for line in facts:
        eprint(line)
    try:
        agreed = typer.confirm(question, err=True)
    except (EOFError, typer.Abort) as error:
        if isinstance(error.__context__, KeyboardInterrupt):
            raise
        eprint("\nNothing changed, because there was no confirmation. Use -y to skip the prompt.")
        raise typer.Exit(EXIT_FAILED) from error
    if not agreed:
        eprint("Nothing changed.")
        raise typer.Exit(EXIT_FAILED)
