"""The layout of `--help`: commands grouped by task, whole summaries, and a metavar for each option.

typer does not export the classes of contexts, formatters and parameters, so they are ``Any`` here.
"""

import re
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup

from .values import with_own_conversion

TASKS = {
    "Get started": ("dev", "topic", "produce", "consume", "get", "sql"),
    "Build applications": ("group", "queue", "txn", "schema", "streams", "connect", "apply", "export"),
    "Monitor a cluster": ("status", "health", "doctor", "top", "bench"),
    "Run a cluster": ("start", "node", "config", "partition", "rebalance", "quota", "upgrade", "generate"),
    "Back up and recover": ("backup", "mirror", "remote", "quorum", "log"),
    "Control access": ("secure", "login", "logout", "use", "user", "acl", "token", "cert", "audit"),
}
"""The sections of `ottla --help`, with all commands in the order in which they are shown."""

_REWORDINGS = (
    (r"([\d.]+)<=x<=([\d.]+)", r"from \1 to \2"),
    (r"\s*\[x>=[\d.]+\]|x>=[\d.]+; |; x>=[\d.]+", ""),  # the minimum of a count or an index needs no mention
)


def command_group(summary: str, epilog: str) -> typer.Typer:
    """Return an empty group of commands, which prints its help if no command follows its name."""
    return typer.Typer(description=summary, epilog=epilog, no_args_is_help=True, rich_markup_mode=None)


def use_own_classes(app: typer.Typer) -> None:
    """Give ``app`` and all commands below it this module's layout, and Ottla's conversion of values."""
    app.info.cls = _Group
    for command in app.registered_commands:
        command.cls = _Command
    for group in app.registered_groups:
        if group.typer_instance is not None:
            use_own_classes(group.typer_instance)


def first_sentence(text: str | None) -> str:
    """Return the first sentence of a help text, on one line and without its period."""
    return " ".join((text or "").split()).partition(". ")[0].rstrip(".")


class _Command(TyperCommand):
    def get_params(self, ctx: Any) -> list[Any]:
        return with_own_conversion(super().get_params(ctx))

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        # typer would put required arguments in braces, which look like a set of choices.
        return ["[OPTIONS]", *(_usage(each) for each in self.params if each.param_type_name == "argument")]

    def format_options(self, ctx: Any, formatter: Any) -> None:
        _write_parameters(self, ctx, formatter)


class _Group(TyperGroup):
    def get_params(self, ctx: Any) -> list[Any]:
        return with_own_conversion(super().get_params(ctx))

    def format_options(self, ctx: Any, formatter: Any) -> None:
        sections = TASKS if ctx.parent is None else {"Commands": tuple(self.commands)}
        shown = {name: command for name, command in self.commands.items() if not command.hidden}
        width = max(map(len, shown))
        for title, names in sections.items():
            rows = [(name.ljust(width), f"{first_sentence(shown[name].help)}.") for name in names if name in shown]
            _write_section(formatter, title, rows)
        _write_parameters(self, ctx, formatter)


def _usage(argument: Any) -> str:
    metavar: str = argument.metavar
    return metavar if argument.required or metavar.startswith("[") else f"[{metavar}]"


def _write_parameters(command: Any, context: Any, formatter: Any) -> None:
    for title, kind in (("Arguments", "argument"), ("Options", "option")):
        parameters = [each for each in command.get_params(context) if each.param_type_name == kind and not each.hidden]
        _write_section(formatter, title, [_row(each, context) for each in parameters])


def _write_section(formatter: Any, title: str, rows: list[tuple[str, str]]) -> None:
    if rows:
        with formatter.section(title):
            formatter.write_dl(rows)


def _row(parameter: Any, context: Any) -> tuple[str, str]:
    parameter.metavar = parameter.metavar or _default_metavar(parameter)
    names, text = parameter.get_help_record(context)
    for pattern, replacement in _REWORDINGS:
        text = re.sub(pattern, replacement, text)
    return parameter.metavar if parameter.param_type_name == "argument" else names, text  # without typer's <type>


def _default_metavar(parameter: Any) -> str:
    if choices := parameter.type_descriptor.choices:
        return "|".join(str(getattr(choice, "value", choice)) for choice in choices)
    name: str = next((option for option in parameter.opts if option.startswith("--")), parameter.name)
    return name.lstrip("-").upper()
