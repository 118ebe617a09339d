"""Every message and every paragraph of the docs that names a destructive step says what is lost."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
PACKAGES = sorted(path.parent.name for path in ROOT.glob("*/py.typed"))

DELETES = r"delet|discard|\blos(t|es?)\b|gives? up"
SKIPS = r"skip|without (it|them)|repeat|again|rewind"
COMMANDS = {
    "topic rm": DELETES,
    "topic trim": DELETES,
    "partition elect --unclean": r"\blos(t|es?)\b|gives? up",
    "quorum recover --from": r"\blost\b",
    "group seek": SKIPS,
    "group forget": DELETES,
    "group rm": DELETES,
    "txn abort": r"discard",
    "schema rm --for-good": r"decode",
    "streams reset": r"delet",
    "connect rm": r"\blost\b",
    "connect offsets --reset": r"again|delet",
    "backup rm": DELETES,
    "remote purge": DELETES + "|erase",
    "dev wipe": DELETES,
}
"""Each destructive command, and the words of which one must be near it."""

STEPS = {
    r"(shorten|lower|reduce) (the |its |a topic's )?`?retention": r"deletes .* for good",
    r"pg_drop_replication_slot\('|drop (a|its|the) slot": r"\blos(t|es)\b",
    r"\b(empty|wipe|delete|remove) (its|the|that|their|these) (data )?(director|destination)": (r"last copy|only copy"),
    r"-quarantined.*\bdelete|\bdelete.*-quarantined": r"last copy",
    r"remote\.storage\.enable=false`? (to|turns)|set \S+ remote\.storage\.enable=false": DELETES,
}
"""The same for what is done by hand, or with a setting."""

UNCHECKED = (
    "docs/internals/",
    "docs/guides/coming-from-kafka.md",  # translates Kafka's commands
)


def pattern_of(command):
    words, _, option = command.partition(" --")
    return f"ottla {words}" + (rf"[^`\n]* --{option}" if option else r"\b")


RULES = [(re.compile(pattern_of(command)), loss) for command, loss in COMMANDS.items()]
RULES += [(re.compile(step, re.IGNORECASE), loss) for step, loss in STEPS.items()]


def messages_of(node):
    """Yield the strings of a module, without docstrings and the examples below a command's own help."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(each.value if isinstance(each, ast.Constant) else "X" for each in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)) and not (
        isinstance(node, ast.Call) and getattr(node.func, "id", "") == "examples"
    ):
        for child in ast.iter_child_nodes(node):
            yield from messages_of(child)


def passages_of(path):
    """Return what a reader sees together: a string, a dialog, a row of a table, or a paragraph with its code."""
    text = path.read_text()
    if path.suffix == ".py":
        joined = re.sub(r'"\n\s*f?"', "", text)  # parsing all modules would take seconds
        return list(messages_of(ast.parse(text))) if any(step.search(joined) for step, _ in RULES) else []
    if path.suffix == ".js":
        lines = text.splitlines()
        return [" ".join(lines[max(0, at - 1) : at + 3]) for at, line in enumerate(lines) if "ottla " in line]
    text = re.sub(r"\n\n(```.*?\n```\n)\n?", r"\n\1", text, flags=re.DOTALL)
    return [" ".join(passage.split()) for passage in re.split(r"\n\n|\n(?=\|)", text)]


def silent_steps(passage):
    """Return the destructive steps in a passage that does not say what they lose."""
    found = ((step.search(passage), loss) for step, loss in RULES)
    return [step[0] for step, loss in found if step and not re.search(loss, passage, re.IGNORECASE)]


def test_advice_that_destroys_data_says_what_is_lost():
    paths = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("broker/http/console/*.js")]
    paths += [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    silent = [
        f"{name}: {steps} in: {passage}"
        for path in paths
        if not (name := path.relative_to(ROOT).as_posix()).startswith(UNCHECKED)
        for passage in passages_of(path)
        if (steps := silent_steps(passage))
    ]
    assert not silent, "Name a harmless remedy instead, or say what is lost:\n" + "\n".join(silent)


@pytest.mark.parametrize(
    "advice",
    [
        "Or remove it first: ottla topic rm orders",
        "Stop it, empty its data directory, and start it.",
        "Add a disk, or shorten retention.ms.",
        "Run: ottla partition elect TOPIC -p 0 --unclean",
    ],
)
def test_advice_without_its_loss_is_found(advice):
    assert silent_steps(advice)


def test_the_reference_lists_every_destructive_command():
    table = (ROOT / "docs/reference/cli.md").read_text().split("\n## Destructive commands\n")[1].split("\n## ")[0]
    assert [command for command in COMMANDS if f"`ottla {command}" not in table] == []
