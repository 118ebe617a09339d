"""The procedures of the Kubernetes guides work under load. `python -m tests.kubernetes STEP ...` runs single ones."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from .__main__ import ISOLATED
from .control_plane import ROOT

pytestmark = pytest.mark.real_system


@pytest.mark.nightly
@pytest.mark.parametrize(
    "steps",
    [
        "secure evict",
        pytest.param("manifest secure", marks=pytest.mark.nightly),
        pytest.param("scale secret monitor recover reinstall", marks=pytest.mark.nightly),  # founded secured
        pytest.param("all", marks=pytest.mark.nightly),
    ],
)
def test_the_procedures_lose_no_acknowledged_record(steps: str, tmp_path: Path) -> None:
    if missing := [name for name in ("setpriv", "ip", "nft", "openssl", "curl", "kcat") if not shutil.which(name)]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    if os.geteuid() or subprocess.run([*ISOLATED, "true"], capture_output=True).returncode:
        pytest.skip("network namespaces need root")
    command = [sys.executable, "-m", __package__, f"--directory={tmp_path}", *steps.split()]
    subprocess.run(command, cwd=ROOT, check=True, timeout=2400)
