"""Every connector continues at the position that a release has stored. connector_positions.py describes the rounds."""

import json

import pytest

from tests.helpers.ports import free_ports
from tests.upgrade.releases import Release

from .connector_cases import IN_SERVERS, Systems
from .connector_positions import HISTORIES, Connectors, recorded
from .releases import HERE, LAST, with_recording
from .workspace import PORT_COUNT, Workspace, opened


def cases(quick):
    for recording in HISTORIES:
        for commit in with_recording(recording):
            marks = () if (commit, recording) == (LAST, quick) else pytest.mark.nightly
            yield pytest.param(commit, recording, marks=marks)


def test_every_connector_of_the_last_release_is_recorded():
    entries = json.loads((HERE / LAST / "surface.json").read_text())["connectors"]
    built_in = {name for name, entry in entries.items() if entry["is"] == "connector"}
    assert {use for use, _ in (recorded(LAST, "connectors") | IN_SERVERS).values()} == built_in


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(("commit", "recording"), list(cases(quick="connectors_restored")))
def test_connectors_continue_from_a_recording(commit, recording):
    with opened(commit, recording) as workspace, Systems(workspace) as systems:
        Connectors(systems, recorded(commit, recording), recording).assert_continue()


@pytest.mark.real_system
@pytest.mark.processes
@pytest.mark.parametrize(("commit", "recording"), list(cases(quick="connectors")))
def test_connectors_continue_from_what_a_release_has_left_in_servers(commit, recording, tmp_path):
    workspace = Workspace(tmp_path / "work", free_ports(PORT_COUNT), Release(commit, tmp_path / "released"))
    with Systems(workspace) as systems:
        connectors = Connectors(systems, IN_SERVERS, recording)
        connectors.record()
        workspace.release = None
        connectors.assert_continue()
