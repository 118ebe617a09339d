"""This version continues the open windows of a release, and leaves its closed ones closed. windows.py has the model."""

import shutil

import pytest

from .releases import with_recording
from .windows import READINGS, process, results_of
from .workspace import LEVELS_OF_TESTS, opened

pytestmark = [pytest.mark.slow, pytest.mark.processes]

LATE = ("old", -200_000)
"""It comes first, so only the recorded watermark shows that all its windows have closed."""
NEW_READINGS = [("ann", 97), ("ann", 105), ("bob", 111), ("eve", 112), ("ann", 131), ("last", 200_000)]
"""The first is behind the watermark, but within the grace period. The last closes all windows but its own."""


@pytest.mark.parametrize("level", LEVELS_OF_TESTS)
@pytest.mark.parametrize("state", ["files", pytest.param("changelogs", marks=pytest.mark.nightly)])
@pytest.mark.parametrize("commit", with_recording("windows"))
def test_each_window_has_one_result_with_the_recorded_and_the_new_readings(commit, state, level):
    with opened(commit, "windows") as workspace, workspace.node() as node:
        if state == "changelogs":
            shutil.rmtree(workspace.directory / "stores")
        if level == "newest":
            workspace.finalize(node)
        process(workspace, node, [LATE, *NEW_READINGS], results_of(READINGS + NEW_READINGS))
