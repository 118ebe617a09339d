"""docs/reference/errors.md has every code of the source, with its meaning."""

import ast

import pytest

from tools import error_codes


@pytest.mark.slow
def test_every_code_in_the_source_is_explained_once_and_no_other() -> None:
    explained = error_codes.explained_codes()
    assert sorted(explained) == sorted(error_codes.source_codes())


def test_the_page_is_what_the_generator_writes() -> None:
    assert error_codes.PAGE.read_text() == error_codes.page(), "python -m tools.error_codes --write"


def test_codes_are_found_wherever_a_string_has_them() -> None:
    tree = ast.parse(
        '"""OTTLA-ONLY-TOLD"""\nA = "OTTLA-PLAIN"\nB = b"OTTLA-BYTES: x"\nC = f"OTTLA-FORMATTED: {A}"\n'
        'D = "OTTLA_SERVERS"\n'
        "class ErrorCode:\n    INVALID_TOPIC_EXCEPTION = 17\n    UNKNOWN = -1\n"
    )
    assert error_codes.named_codes(tree) == {"OTTLA-PLAIN", "OTTLA-BYTES", "OTTLA-FORMATTED"}
    assert error_codes.numbered_codes(tree) == {"OTTLA-INVALID-TOPIC": 17, "OTTLA-UNKNOWN": -1}
