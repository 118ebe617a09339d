"""Each option of a command in the manual's table "Destructive commands" has a test of its effect.

An option counts if a command line in test_destructive_*.py has it, or ``Shell.destroy`` checks it for that command.
"""

import ast
import re
from collections import defaultdict
from pathlib import Path

from .destructive_shell import CHECKED_BY_DESTROY, options_of

HERE = Path(__file__).parent
TESTS = HERE.parent
CONNECTION = {"--servers", "--user", "--password-file", "--token-file", "--ca", "--cert", "--cert-key"}
"""All commands share the code of these."""
ELSEWHERE = {
    ("txn abort", "--producer"): "cli/manage/test_hanging_transactions.py",
    ("quorum recover", "--secret-file"): "processes/test_quorum_recovery.py",
}


def destructive_commands() -> set[str]:
    section = (TESTS.parent / "docs/reference/cli.md").read_text().split("## Destructive commands")[1].split("\n## ")[0]
    cells = "".join(re.findall(r"^\|[^|]+", section, re.MULTILINE))
    return set(re.findall(r"`ottla ([\w-]+ [\w-]+)", cells))


def words_of(node: ast.AST) -> list[str]:
    parts = node.values if isinstance(node, ast.JoinedStr) else [node]
    return " ".join(str(part.value) for part in parts if isinstance(part, ast.Constant)).replace("=", " ").split()


def words_by_command() -> dict[str, set[str]]:
    found = defaultdict(set)
    for path in HERE.glob("test_destructive_*.py"):
        for call in ast.walk(ast.parse(path.read_text())):
            if isinstance(call, ast.Call) and call.args and (words := words_of(call.args[0])):
                implied = {"destroy": CHECKED_BY_DESTROY, "json": {"--output"}}.get(getattr(call.func, "attr", ""), ())
                found[" ".join(words[:2])].update(words, implied)
    return found


def test_every_option_of_a_destructive_command_has_a_test():
    commands, words, untested = destructive_commands(), words_by_command(), set()
    assert {"topic trim", "node replace", "dev wipe"} <= commands
    for command in commands:
        options = options_of(command)
        tested = {options.get(word) for word in words[command]}
        untested |= {(command, option) for option in set(options.values()) - tested - CONNECTION}
    assert untested == set(ELSEWHERE)
    for (_, option), file in ELSEWHERE.items():
        assert f'"{option}"' in (TESTS / file).read_text()
