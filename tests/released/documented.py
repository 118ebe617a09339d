"""Restricts a surface to what the user documentation of its release shows. Only that is promised to programs.

A name counts as shown if each of its parts occurs in code or in a heading of README.md or of a page of docs/ outside
internals. So a part that is also another thing's name keeps an entry; nothing that is shown is left out.
"""

import re
import subprocess
from pathlib import Path

from .compatible import Entry, Surface

PAGES = ("README.md", "docs/*.md", ":!docs/internals")
CODE = re.compile(r"```.*?```|`[^`]+`|^(?:#+ |    )[^\n]*", re.DOTALL | re.MULTILINE)
"""Fenced blocks, inline code, headings and indented blocks."""
LISTS_OF_NAMES = ("attributes", "fields", "shows")
DOTTED_NAMES = ("settings", "topic settings", "broker settings", "group settings")
"""The sections whose names are shown only whole."""


def shown_words(commit: str) -> set[str]:
    """Return the words in the code of a release's pages. One such as ``retention.ms`` also counts by its parts."""

    def git(*arguments: str) -> str:
        root = Path(__file__).parents[2]
        return subprocess.run(["git", *arguments], cwd=root, capture_output=True, text=True, check=True).stdout

    pages = git("grep", "-l", "", commit, "--", *PAGES).split()
    code = " ".join(part for page in pages for part in CODE.findall(git("show", page)))
    return {word for pattern in (r"\w+", r"[\w-]+", r"\w[\w.-]*\w") for word in re.findall(pattern, code)}


def restricted(sections: dict[str, Surface], words: set[str]) -> dict[str, Surface]:
    """Return the entries that ``words`` show, without the attributes and fields that they do not show."""
    return {
        section: {
            name: _without_hidden_names(entry, words)
            for name, entry in entries.items()
            if _is_shown(section, name, entry, words)
            or entries.get(name.rpartition(".")[0], {}).get("is") == "protocol"
        }
        for section, entries in sections.items()
    }


def _is_shown(section: str, name: str, entry: Entry, words: set[str]) -> bool:
    if section in DOTTED_NAMES:
        return name in words
    if entry["is"] == "answer":  # it is named after the test's own request
        return True
    if entry["is"] == "metric":  # the library names a counter's family without its suffix
        return not words.isdisjoint({name, f"{name}_total"})
    if "flags" in entry and words.isdisjoint(entry["flags"]):
        return False
    return words.issuperset(re.findall(r"[\w-]+", re.sub(r" (gives|-).*", "", name)))


def _without_hidden_names(entry: Entry, words: set[str]) -> Entry:
    def is_shown(name: str) -> bool:
        return words.issuperset(re.findall(r"[A-Za-z_]\w*", re.sub(r"^(request|default)\b|=.*", "", name)))

    return entry | {key: [name for name in entry[key] if is_shown(name)] for key in LISTS_OF_NAMES if key in entry}
