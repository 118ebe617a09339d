"""Scripts that let a shell complete commands.

They list all commands, options and choices, so that the shell does not start Python for each Tab.
"""

from collections.abc import Iterable, Iterator

from .grammar import CliCommand, CliOption, CliValue

# --- bash -------------------------------------------------------------------------------------------------------------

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
    """Return the completion script for bash."""
    lines = [line for command in root.walk() for line in _cases(command)]
    return BASH_SCRIPT % "\n".join(f"    {line} ;;" for line in lines)


def _cases(command: CliCommand) -> Iterator[str]:
    names = [name for option in command.options for name in option.names]
    valued = [name for option in command.options if option.value is not None for name in option.names]
    below = [each.path[-1] for each in command.commands]
    found = _assignments(commands=below, options=names, valued=valued)
    yield f"'{command.words}') {' '.join((*found, *_of_values(command.arguments)))}"
    for option in command.options:
        if option.value is not None and (assignments := _of_values((option.value,))):
            patterns = " | ".join(f"'{command.words} {name}'" for name in option.names)
            yield f"{patterns}) {' '.join(assignments)}"


def _of_values(values: Iterable[CliValue]) -> list[str]:
    choices = [choice for value in values for choice in value.choices]
    return [*_assignments(words=choices), *(["paths=1"] if any(value.is_path for value in values) else [])]


def _assignments(**lists: list[str]) -> list[str]:
    return [f"{name}='{' '.join(words)}'" for name, words in lists.items() if words]


# --- fish -------------------------------------------------------------------------------------------------------------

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
    """Return the completion script for fish."""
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


# --- zsh --------------------------------------------------------------------------------------------------------------

ZSH_SCRIPT = """#compdef ottla
# Completion of ottla for zsh. Load it with: source <(ottla generate completion zsh)

%s

(( $+functions[compdef] )) || { autoload -Uz compinit && compinit -i }
if [[ $funcstack[1] == _ottla ]]; then
    _ottla "$@" # this file was loaded from $fpath by the first Tab
else
    compdef _ottla ottla
fi
"""
GROUP = """%s() {
    local curcontext=$curcontext state state_descr line
    local -A opt_args
    local -a commands=(
%s
    )
    _arguments -C \\
%s
        '1: :->command' '*:: :->rest'
    case $state in
    command) _describe command commands ;;
    rest)
        case $words[1] in
%s
        esac ;;
    esac
}"""


def zsh_script(root: CliCommand) -> str:
    """Return the completion script for zsh. It has a function for each command, which the command's group calls."""
    return ZSH_SCRIPT % "\n\n".join(_group(each) if each.commands else _leaf(each) for each in root.walk())


def _group(command: CliCommand) -> str:
    described = (_zsh_quoted(f"{each.path[-1]}:{each.help}") for each in command.commands)
    calls = (f"        {each.path[-1]}) {_function(each)} ;;" for each in command.commands)
    options = (f"        {text} \\" for option in command.options for text in _zsh_option(option))
    indented = (f"        {line}" for line in described)
    return GROUP % (_function(command), "\n".join(indented), "\n".join(options), "\n".join(calls))


def _leaf(command: CliCommand) -> str:
    texts = [text for option in command.options for text in _zsh_option(option)]
    for number, value in enumerate(command.arguments, 1):
        position = "*" if command.repeats and number == len(command.arguments) else str(number)
        texts.append(_zsh_quoted(f"{position}:{_zsh_value(value)}"))
    lines = " \\\n        ".join(texts)
    return f"{_function(command)}() {{\n    _arguments \\\n        {lines}\n}}"


def _function(command: CliCommand) -> str:
    return "_".join(("_ottla", *command.path))


def _zsh_option(option: CliOption) -> Iterator[str]:
    """Yield a zsh specification for each name of an option. The names exclude each other, unless it may be repeated."""
    others = "*" if option.repeats else f"({' '.join(option.names)})"
    described = "".join(f"\\{each}" if each in "[]\\:" else each for each in option.help)
    for name in option.names:
        if option.value is None:
            yield _zsh_quoted(f"{others}{name}[{described}]")
        else:
            joined = "=" if name.startswith("--") else "+"
            yield _zsh_quoted(f"{others}{name}{joined}[{described}]:{_zsh_value(option.value)}")


def _zsh_value(value: CliValue) -> str:
    """Return the ``name:action`` part of a zsh specification, which completes a value with files or its choices.

    Free text gets an empty list of choices. Without a list, zsh shows the name instead of completing options.
    """
    name = value.name.replace(":", "\\:")
    return f"{name}:_files" if value.is_path else f"{name}:({' '.join(value.choices)})"


def _zsh_quoted(text: str) -> str:
    return "'" + text.replace("'", "'\\''") + "'"


SCRIPTS = {"bash": bash_script, "zsh": zsh_script, "fish": fish_script}
