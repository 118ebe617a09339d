"""Every connector continues at the position that a release has stored. connector_positions.py describes the rounds."""

import json

import pytest

from tests.helpers.ports import free_ports
from tests.upgrade.releases import Release

from .connector_cases import IN_SERVERS, Systems
from .connector_positions import Connectors, recorded
from .releases import HERE, LAST, WITH_RECORDINGS
from .workspace import PORT_COUNT, Workspace, opened


def test_every_connector_of_the_last_release_is_recorded():
    entries = json.loads((HERE / LAST / "surface.json").read_text())["connectors"]
    built_in = {name for name, entry in entries.items() if entry["is"] == "connector"}
    assert {use for use, _ in (recorded(LAST) | IN_SERVERS).values()} == built_in


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.quick_cases(commit=1)
@pytest.mark.parametrize("commit", WITH_RECORDINGS)
def test_connectors_continue_from_a_recording(commit):
    with opened(commit, "connectors") as workspace, Systems(workspace) as systems:
        Connectors(systems, recorded(commit)).assert_continue()


@pytest.mark.real_system
@pytest.mark.processes
@pytest.mark.quick_cases(commit=1)
@pytest.mark.parametrize("commit", WITH_RECORDINGS)
def test_connectors_continue_from_what_a_release_has_left_in_servers(commit, tmp_path):
    workspace = Workspace(tmp_path / "work", free_ports(PORT_COUNT), Release(commit, tmp_path / "released"))
    with Systems(workspace) as systems:
        connectors = Connectors(systems, IN_SERVERS)
        connectors.record()
        workspace.release = None
        connectors.assert_continue()
