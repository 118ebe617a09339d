"""A node notices that its files were replaced."""

import subprocess
from pathlib import Path

import pytest

from ottla.broker.server.installation import InstallationWatch

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("change", "at_once", "after_scan"),
    [
        ("mkdir old/__pycache__; touch old/__pycache__/lazy.pyc old/notes.txt", False, False),
        ("echo new > old/broker/server/installation.py", True, True),
        ("mkdir new; ln -sfT new current", True, True),
        ("echo new > old/lazy.py", False, True),
        ("echo new > old/broker/lazy.py", False, True),
        ("ln -s . old/loop", False, False),
        ("rm old/lazy.py", False, True),
    ],
)
async def test_changes_of_modules_are_reported(change: str, at_once: bool, after_scan: bool, tmp_path: Path) -> None:
    install = "mkdir -p old/broker/server; touch old/lazy.py old/broker/server/installation.py; ln -s old current"
    subprocess.run(["sh", "-ec", install], cwd=tmp_path, check=True)
    (tmp_path / "old/broker/py.typed").touch()
    watch = InstallationWatch(tmp_path / "current/broker/server/installation.py")
    await watch.scan()
    subprocess.run(["sh", "-ec", change], cwd=tmp_path, check=True)
    assert watch.is_replaced() == at_once
    await watch.scan()
    assert [value for _, _, value in watch.gauges()] == [after_scan]
