"""The text of errors, as the SDK and the logs of nodes show it."""

import pytest

from ottla.common.errors import OttlaError


@pytest.mark.parametrize(
    ("message", "hint", "text"),
    [
        ("no node 9", "List them.", "no node 9. List them."),
        ("no node 9.", "List them.", "no node 9. List them."),
        ("which node?", "List them.", "which node? List them."),
        ("no node 9", "", "no node 9"),
    ],
)
def test_a_period_separates_a_message_from_its_hint(message: str, hint: str, text: str) -> None:
    assert str(OttlaError(message, hint=hint)) == text
