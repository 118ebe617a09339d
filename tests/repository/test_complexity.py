"""The check of the cyclomatic complexity refuses what it should."""

from textwrap import indent

import pytest

from tools.complexity import problems_of

REASON = "# Complexity: a flat table."


def function(complexity, comment=""):
    return f"def decide(x):\n    {comment}\n    return {' or '.join(['x'] * complexity)}\n"


@pytest.mark.parametrize(
    ("source", "problem"),
    [
        (function(21), "complexity of 21"),
        (function(21, "# Complexity: "), "complexity of 21"),
        (function(21, REASON) + function(22), "complexity of 22"),
        ("class Outer:\n" + indent(function(21), "    "), "complexity of 21"),
        ("def outer():\n" + indent(function(21), "    "), "complexity of 21"),
        (function(20, REASON), "Remove it"),
        (function(21, REASON) * 21, "at most 20"),
    ],
    ids=["function", "empty reason", "reason of another", "method", "closure", "needless reason", "too many reasons"],
)
def test_a_violation_is_reported(source, problem):
    [reported] = problems_of({"module.py": source})
    assert problem in reported


def test_the_limits_themselves_are_allowed():
    assert list(problems_of({"module.py": function(20) + function(21, REASON) * 20})) == []
