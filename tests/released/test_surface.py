"""What the user documentation of the last release shows still works, except for the lines of intended_changes.txt.

Additions pass. `python -m tests.released.surface` shows this version's surface.
"""

import json

import pytest

from .compatible import broken
from .intended_changes import assert_intended
from .node_surface import describe_node
from .releases import HERE, LAST
from .surface import FILE, SECTIONS

pytestmark = pytest.mark.slow

RELEASED = json.loads((HERE / LAST / FILE).read_text())


@pytest.mark.parametrize("section", SECTIONS)
def test_what_a_program_uses_is_still_there(section: str) -> None:
    assert_intended(section, broken(RELEASED[section], SECTIONS[section]()))


def test_a_node_still_serves_what_it_served() -> None:
    for section, served in describe_node().items():
        assert_intended(section, broken(RELEASED[section], served))
