"""The completion script for zsh."""

from collections.abc import Iterator

from .grammar import CliCommand, CliOption, CliValue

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
    """Return the script. Each command has a function, which a group calls with the rest of the words."""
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
        place = "*" if command.repeats and number == len(command.arguments) else str(number)
        texts.append(_zsh_quoted(f"{place}:{_zsh_value(value)}"))
    lines = " \\\n        ".join(texts)
    return f"{_function(command)}() {{\n    _arguments \\\n        {lines}\n}}"


def _function(command: CliCommand) -> str:
    return "_".join(("_ottla", *command.path))


def _zsh_option(option: CliOption) -> Iterator[str]:
    """Yield one specification for each spelling. Each excludes the others, unless the option can be repeated."""
    others = "*" if option.repeats else f"({' '.join(option.names)})"
    described = "".join(f"\\{each}" if each in "[]\\:" else each for each in option.help)
    for name in option.names:
        if option.value is None:
            yield _zsh_quoted(f"{others}{name}[{described}]")
        else:
            joined = "=" if name.startswith("--") else "+"
            yield _zsh_quoted(f"{others}{name}{joined}[{described}]:{_zsh_value(option.value)}")


def _zsh_value(value: CliValue) -> str:
    """Return the name of a value and how it is completed.

    For any text that is by an empty list. Without a list, zsh shows the name in place of completing options.
    """
    name = value.name.replace(":", "\\:")
    return f"{name}:_files" if value.is_path else f"{name}:({' '.join(value.choices)})"


def _zsh_quoted(text: str) -> str:
    return "'" + text.replace("'", "'\\''") + "'"
