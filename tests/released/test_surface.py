"""Programs, scripts and configuration files that were written for a release still work with this version.

Additions pass. `python -m tests.released.surface` shows the compared surface.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from .compatible import Surface, broken
from .node_surface import describe_node
from .surface import FILE, SECTIONS

pytestmark = pytest.mark.slow

RELEASES = {file.parent.name: file for file in sorted(Path(__file__).parent.glob(f"*/{FILE}"))}
CHANGED_DEFAULTS = {"settings": {"offsets.topic.num.partitions": None}}
"""Defaults that were changed on purpose. The changelog names each of them."""
CHANGED_ARGUMENTS = {
    f"ottla.client.{sdk}Queue.run": {"stop_on_sigterm=False": "stop_on_sigterm=None"} for sdk in ("", "sync.")
}
"""The same for the arguments of functions."""


def read(release: str) -> dict[str, Surface]:
    recorded: dict[str, Any] = json.loads(RELEASES[release].read_text())
    return recorded


def problems(release: str, section: str, now: Surface) -> list[str]:
    released = read(release).get(section, {})
    for name, default in CHANGED_DEFAULTS.get(section, {}).items():
        released[name]["default"] = default
    for name in CHANGED_ARGUMENTS.keys() & released.keys():
        released[name]["arguments"] = [CHANGED_ARGUMENTS[name].get(each, each) for each in released[name]["arguments"]]
    return [f"{section}: {problem}" for problem in broken(released, now, release)]


@pytest.mark.parametrize("section", SECTIONS)
@pytest.mark.parametrize("release", RELEASES)
def test_what_a_program_uses_is_still_there(release: str, section: str) -> None:
    found = problems(release, section, SECTIONS[section]())
    assert not found, "\n".join(found)


def test_a_node_still_serves_what_it_served() -> None:
    served = describe_node()
    found = [
        problem for release in RELEASES for section in served for problem in problems(release, section, served[section])
    ]
    assert not found, "\n".join(found)
