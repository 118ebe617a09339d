"""Edits the text of a CREATE TABLE statement, since SQLite's ALTER TABLE cannot change a column or a key."""

import re
from collections.abc import Sequence

from ..tables.destination import folded, quoted

_TOKEN = re.compile(
    r"""--[^\n]*|/\*.*?\*/|"(?:[^"]|"")*"|'(?:[^']|'')*'|`(?:[^`]|``)*`|\[[^]]*]|[(),]|(?:(?!--|/\*)[^\s(),"'`[])+""",
    re.DOTALL,
)
_TABLE_CONSTRAINTS = ("CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN")
_COLUMN_CONSTRAINTS = (*_TABLE_CONSTRAINTS, "NOT", "NULL", "DEFAULT", "COLLATE", "REFERENCES", "GENERATED", "AS")


class Definition:
    """The columns and constraints of a table. Each is a list of words, and text in parentheses is one word."""

    def __init__(self, statement: str) -> None:
        self._items: list[list[str]] = [[]]
        self._options = ""
        depth = begin = 0
        for token in _TOKEN.finditer(statement):
            text = token[0]
            if text == "(":
                depth += 1
                begin = token.start() if depth == 2 else begin
            elif text == ")":
                depth -= 1
                if depth == 1:
                    self._items[-1].append(statement[begin : token.end()])
                elif depth == 0:
                    self._options = statement[token.end() :]
                    break
            elif depth == 1 and text == ",":
                self._items.append([])
            elif depth == 1 and not text.startswith(("--", "/*")):
                is_blob = text[0] == "'" and statement[token.start() - 1] in "xX" and self._items[-1][-1] in "xX"
                self._items[-1].append(self._items[-1].pop() + text if is_blob else text)

    def statement(self, table: str) -> str:
        """Return the statement that creates such a table."""
        return f"CREATE TABLE {quoted(table)} ({', '.join(map(' '.join, self._items))}){self._options}"

    def conflict_clauses(self) -> frozenset[str]:
        """Return the kinds of constraints whose ON CONFLICT is not ABORT: PRIMARY, UNIQUE, NULL or CHECK."""
        found, kind = set(), ""
        words = [word.upper() for item in self._items for word in item]
        for number, word in enumerate(words):
            if word in ("PRIMARY", "UNIQUE", "NULL", "CHECK"):
                kind = word
            elif word == "ON" and words[number + 1] == "CONFLICT" and words[number + 2] != "ABORT":
                found.add(kind)
        return frozenset(found)

    def _column(self, name: str) -> list[str]:
        columns = (item for item in self._items if item[0].upper() not in _TABLE_CONSTRAINTS)
        return next(item for item in columns if folded(_unquoted(item[0])) == folded(name))

    def set_type(self, name: str, kind: str) -> None:
        """Replace the type of a column."""
        item = self._column(name)
        end = next((n for n, word in enumerate(item) if n and word.upper() in _COLUMN_CONSTRAINTS), len(item))
        item[1:] = [kind, *(word for word in item[end:] if word.upper() != "AUTOINCREMENT")]

    def allow_null(self, name: str) -> None:
        """Remove the NOT NULL constraint of a column."""
        _remove(self._column(name), "NOT", "NULL")

    def set_primary_key(self, key: Sequence[str]) -> None:
        """Replace the primary key."""
        for item in self._items:
            _remove(item, "PRIMARY", "KEY")
        self._items = [*filter(None, self._items), ["PRIMARY", "KEY", f"({', '.join(map(quoted, key))})"]]


def _remove(item: list[str], *constraint: str) -> None:
    """Remove a constraint with its name, its columns and its options."""
    words = [word.upper() for word in item]
    begin = next((n for n in range(len(words)) if tuple(words[n : n + 2]) == constraint), None)
    if begin is None:
        return
    end = begin + 2
    while end < len(words) and (words[end] in ("ASC", "DESC", "AUTOINCREMENT", "ON") or words[end][0] == "("):
        end += 3 if words[end] == "ON" else 1
    del item[begin - 2 if begin > 1 and words[begin - 2] == "CONSTRAINT" else begin : end]


def _unquoted(word: str) -> str:
    if word[0] == "[":
        return word[1:-1]
    return word[1:-1].replace(word[0] * 2, word[0]) if word[0] in "\"'`" else word
