"""A room of its own for a run: network, mounts and processes that are invisible from outside, and disappear with it.

It consists of Linux namespaces (unshare). Node n listens on 127.0.1.n of a loopback that belongs to the run, and packet
filters are set only there. When the room's first process ends for any reason, the kernel kills all others.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
WALLS = ("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child=SIGKILL", "--mount-proc", "--")
TOOLS = ("unshare", "ip", "nft", "ss")
MARK = "CHAOS_ROOM"
EXIT_TIMED_OUT = 124


def why_not() -> str | None:
    """Return the reason why there can be no such room here, or None if there can."""
    missing = [tool for tool in TOOLS if shutil.which(tool) is None]
    if missing:
        return f"{', '.join(missing)} not installed (apt-get install util-linux iproute2 nftables)"
    tried = subprocess.run([*WALLS, "nft", "add table inet chaos"], capture_output=True, text=True)
    if tried.returncode:
        return f"namespaces or nft are not permitted here: {tried.stderr.strip()}"
    return None


def inside() -> bool:
    """Return whether this process is in a room already."""
    return MARK in os.environ


def enter() -> None:
    """Set up the loopback. This comes first inside. Raises CalledProcessError."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def run_inside(module: str, arguments: Sequence[str], *, limit_s: float, output: Path | None = None) -> int:
    """Run ``python -m module`` in a new room. Returns its exit code, or EXIT_TIMED_OUT if it exceeded ``limit_s``.

    ``output`` is a file for its output, or None for that of this process.
    """
    environment = {**os.environ, MARK: "1", "PYTHONPATH": str(ROOT)}
    command = [*WALLS, sys.executable, "-m", module, *arguments]
    with open(output or os.devnull, "ab") as file:
        to = None if output is None else file
        room = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=to, stderr=to)
        try:
            return room.wait(limit_s)
        except subprocess.TimeoutExpired:
            return EXIT_TIMED_OUT
        finally:
            room.kill()  # and with it, by --kill-child, everything in the room
            room.wait()
