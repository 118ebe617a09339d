"""The rules for changes: some break a program, and others do not."""

import pytest

from .compatible import Entry, broken

CALL = {"is": "call", "arguments": ["a", "b=1", "*", "c=2"]}


def reported(released: Entry, now: Entry | None) -> str:
    problems = broken({"thing": released}, {} if now is None else {"thing": now})
    return "\n".join(problems)


@pytest.mark.parametrize(
    "arguments",
    [
        ["a", "b=1", "*", "c=2"],
        ["a", "b=1", "d=3", "*", "c=2"],
        ["a", "b=1", "*", "c=2", "d=3"],
        ["a", "b=1", "*", "d=3", "c=2"],
        ["a", "b=1", "c=2"],
        ["a=0", "b=1", "*", "c=2", "**options"],
    ],
)
def test_a_call_may_take_more(arguments: list[str]) -> None:
    assert reported(CALL, CALL | {"arguments": arguments}) == ""


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["a", "*", "c=2"], "b is gone"),
        (["a", "x=1", "*", "c=2"], "b is gone"),
        (["b=1", "a=1", "*", "c=2"], "the order was (a, b) and is (b, a)"),
        (["a", "*", "b=1", "c=2"], "the order was (a, b) and is (a)"),
        (["a", "d=3", "b=1", "*", "c=2"], "the order was (a, b) and is (a, d, b)"),
        (["a", "b=1", "*", "c=2", "d"], "d is new and required"),
        (["a", "b=1", "*", "c=3"], "the default of c is 3 and was 2"),
        (["a", "b=1", "*", "c"], "c is required now, and 2 was its default"),
        (["a", "/", "b=1", "*", "c=2"], "some arguments cannot be given by their names any more"),
    ],
)
def test_a_call_may_not_take_less_or_something_else(arguments: list[str], reason: str) -> None:
    assert f"thing: {reason}" in reported(CALL, CALL | {"arguments": arguments})


@pytest.mark.parametrize(
    ("released", "now", "reason"),
    [
        ({"is": "route"}, None, "it is gone"),
        ({"is": "call"}, {"is": "await"}, 'it is of the kind "await" and was of the kind "call"'),
        ({"is": "flag", "flags": ["--all", "-a"]}, {"is": "flag", "flags": ["--all"]}, "-a is gone"),
        ({"is": "flag"}, {"is": "flag", "required": True}, "it is required now"),
        ({"is": "flag", "repeatable": True}, {"is": "flag"}, "it cannot be repeated any more"),
        ({"is": "flag"}, {"is": "flag", "default": "x"}, "its default is 'x' and was None"),
        ({"is": "command"}, {"is": "command", "positions": ["str"]}, "it requires more: str"),
        ({"is": "command", "positions": ["str..."]}, {"is": "command", "positions": ["str"]}, "argument 1 is str"),
        ({"is": "command", "positions": ["str"]}, {"is": "command", "positions": ["int"]}, "argument 1 is int"),
        ({"is": "command", "positions": ["str"]}, {"is": "command"}, "it takes 0 arguments and took 1"),
        ({"is": "setting", "low": 1}, {"is": "setting", "low": 2}, "the smallest value is 2 and was 1"),
        ({"is": "setting"}, {"is": "setting", "high": 9}, "the largest value is 9 and was None"),
        ({"is": "setting", "choices": ["a", "b"]}, {"is": "setting", "choices": ["b", "c"]}, "a is gone"),
        (
            {"is": "metric", "labels": ["to"]},
            {"is": "metric", "labels": ["by", "to"]},
            "the labels are by, to and were to",
        ),
        ({"is": "named tuple", "elements": ["a", "b"]}, {"is": "named tuple", "elements": ["b", "a"]}, "its elements"),
        ({"is": "result", "elements": ["a", "c"]}, {"is": "result", "elements": ["a", ".b"]}, "its elements"),
        ({"is": "class", "fields": ["a", "b=1"]}, {"is": "class", "fields": ["a", "b=2"]}, "the default of b is 2"),
    ],
)
def test_what_breaks_is_named(released: Entry, now: Entry | None, reason: str) -> None:
    assert reported(released, now).startswith(f"thing: {reason}")


def test_an_argument_may_accept_more_than_numbers() -> None:
    assert reported({"is": "command", "positions": ["int"]}, {"is": "command", "positions": ["str"]}) == ""


@pytest.mark.parametrize(
    ("released", "now"),
    [
        ({"is": "flag", "flags": ["--all"]}, {"is": "flag", "flags": ["--all", "-a"]}),
        ({"is": "flag", "required": True}, {"is": "flag"}),
        ({"is": "command", "positions": ["str"]}, {"is": "command", "positions": ["str...", "[int]"]}),
        ({"is": "setting", "low": 1, "high": 9}, {"is": "setting", "low": 0}),
        ({"is": "class", "fields": ["a"]}, {"is": "class", "fields": ["a", "b"]}),
        ({"is": "answer", "shows": ["a"]}, {"is": "answer", "shows": ["a", "b"]}),
    ],
)
def test_additions_pass(released: Entry, now: Entry) -> None:
    assert reported(released, now) == ""


def test_a_protocol_takes_no_more_methods() -> None:
    released = {"Codec": {"is": "protocol"}, "Codec.encode": CALL}
    assert broken(released, released) == []
    (problem,) = broken(released, released | {"Codec.size": CALL})
    assert problem == "Codec.size: it is new, and a program's own Codec lacks it"
