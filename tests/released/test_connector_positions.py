"""Every connector continues at the position that a release has stored. connector_positions.py describes the rounds."""

import pytest

from tests.helpers.ports import free_ports
from tests.upgrade.releases import Release

from .connector_cases import IN_SERVERS, Systems
from .connector_positions import Connectors, built_in, recorded, supported
from .releases import WITH_RECORDINGS
from .workspace import PORT_COUNT, Workspace, opened

pytestmark = pytest.mark.parametrize("commit", WITH_RECORDINGS)


def test_every_connector_of_a_release_is_recorded(commit):
    cases = recorded(commit) | supported(IN_SERVERS, commit)
    assert {use for use, _ in cases.values()} == built_in(commit)


@pytest.mark.slow
@pytest.mark.processes
def test_connectors_continue_from_a_recording(commit):
    with opened(commit, "connectors") as workspace, Systems(workspace) as systems:
        Connectors(systems, recorded(commit)).assert_continue()


@pytest.mark.real_system
@pytest.mark.processes
def test_connectors_continue_from_what_a_release_has_left_in_servers(commit, tmp_path):
    workspace = Workspace(tmp_path / "work", free_ports(PORT_COUNT), Release(commit, tmp_path / "released"))
    with Systems(workspace) as systems:
        connectors = Connectors(systems, supported(IN_SERVERS, commit))
        connectors.record()
        workspace.release = None
        connectors.assert_continue()
