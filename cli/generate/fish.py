"""The completion script for fish."""

from collections.abc import Iterable, Iterator

from .grammar import CliCommand, CliOption, CliValue

FISH_SCRIPT = """# Completion of ottla for fish. Write it to ~/.config/fish/completions/ottla.fish

set -g __ottla_commands %s
set -g __ottla_valued %s

# Whether the words so far call this command.
function __ottla_at
    set -l at ottla
    set -l is_value 0
    for word in (commandline -opc)[2..-1]
        if test $is_value = 1
            set is_value 0
        else if contains -- "$at $word" $__ottla_commands
            set at "$at $word"
        else if contains -- "$at $word" $__ottla_valued
            set is_value 1
        end
    end
    test "$at" = "$argv"
end

complete -c ottla -f
%s
"""


def fish_script(root: CliCommand) -> str:
    """Return the script."""
    commands = list(root.walk())
    valued = (
        f"{command.words} {name}"
        for command in commands
        for option in command.options
        if option.value is not None
        for name in option.names
    )
    lines = [line for command in commands for line in _lines(command)]
    return FISH_SCRIPT % (_list(command.words for command in commands[1:]), _list(valued), "\n".join(lines))


def _lines(command: CliCommand) -> Iterator[str]:
    start = f"complete -c ottla -n '__ottla_at {command.words}'"
    for each in command.commands:
        yield f"{start} -a {each.path[-1]} -d {_fish_quoted(each.help)}"
    for value in command.arguments:
        if value.choices or value.is_path:
            yield f"{start} {_fish_value(value)}"
    for option in command.options:
        yield f"{start} {_fish_option(option)}"


def _fish_option(option: CliOption) -> str:
    names = (f"-l {name[2:]}" if name.startswith("--") else f"-s {name[1:]}" for name in option.names)
    value = "" if option.value is None else f" -r {_fish_value(option.value)}"
    return f"{' '.join(names)}{value} -d {_fish_quoted(option.help)}"


def _fish_value(value: CliValue) -> str:
    if value.choices:
        return f"-f -a {_fish_quoted(' '.join(value.choices))}"
    return "-F" if value.is_path else "-f"


def _list(texts: Iterable[str]) -> str:
    return " ".join(map(_fish_quoted, texts))


def _fish_quoted(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"
