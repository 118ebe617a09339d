"""The completion script for bash."""

from collections.abc import Iterable, Iterator

from .grammar import CliCommand, CliValue

BASH_SCRIPT = r"""# Completion of ottla for bash. Load it with: source <(ottla generate completion bash)

# Looks up what can follow the words of a command, or of a command and its option.
_ottla_look_up() {
    commands= options= valued= words= paths=
    case $1 in
%s
    esac
}

_ottla() {
    local current=${COMP_WORDS[COMP_CWORD]} at=ottla option= word index
    local commands options valued words paths
    _ottla_look_up "$at"
    for ((index = 1; index < COMP_CWORD; index++)); do
        word=${COMP_WORDS[index]}
        if [[ -n $option ]]; then
            [[ $word == = ]] || option=
        elif [[ " $valued " == *" $word "* ]]; then
            option=$word
        elif [[ " $commands " == *" $word "* ]]; then
            at+=" $word"
            _ottla_look_up "$at"
        fi
    done
    [[ $current == = ]] && current=
    if [[ -n $option ]]; then
        _ottla_look_up "$at $option"
    elif [[ $current == -* || -z $commands$words$paths ]]; then
        words=$options paths=
    else
        words="$commands $words"
    fi
    COMPREPLY=($(compgen -W "$words" -- "$current"))
    if [[ -n $paths ]] && ! compopt -o default 2>/dev/null; then
        local IFS=$'\n'
        COMPREPLY=($(compgen -f -- "$current"))
    fi
}

complete -F _ottla ottla
"""


def bash_script(root: CliCommand) -> str:
    """Return the script."""
    lines = [line for command in root.walk() for line in _cases(command)]
    return BASH_SCRIPT % "\n".join(f"    {line} ;;" for line in lines)


def _cases(command: CliCommand) -> Iterator[str]:
    names = [name for option in command.options for name in option.names]
    valued = [name for option in command.options if option.value is not None for name in option.names]
    below = [each.path[-1] for each in command.commands]
    found = _assignments(commands=below, options=names, valued=valued)
    yield f"'{command.words}') {' '.join((*found, *_of_values(command.arguments)))}"
    for option in command.options:
        if option.value is not None and (told := _of_values((option.value,))):
            patterns = " | ".join(f"'{command.words} {name}'" for name in option.names)
            yield f"{patterns}) {' '.join(told)}"


def _of_values(values: Iterable[CliValue]) -> list[str]:
    choices = [choice for value in values for choice in value.choices]
    return [*_assignments(words=choices), *(["paths=1"] if any(value.is_path for value in values) else [])]


def _assignments(**lists: list[str]) -> list[str]:
    return [f"{name}='{' '.join(words)}'" for name, words in lists.items() if words]
