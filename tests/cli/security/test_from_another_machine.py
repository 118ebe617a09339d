"""The commands of docs/guides/security.md for a cluster in use work on a machine that is not a node."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.chaos.proc.sandbox import WALLS, why_not

PAGE = Path(__file__).parents[3] / "docs/guides/security.md"
SETUP = """
ip link set lo up
ip address add 10.77.0.1 dev lo
printf '127.0.0.1 localhost\n10.77.0.1 a\n' > hosts
mount --bind hosts /etc/hosts
umask 077
head -c 32 /dev/urandom | base64 | tee cluster.key > password
ottla start --advertise a --secret-file cluster.key --insecure 2> node.log &
export OTTLA_SERVERS=a:7080 OTTLA_LOGINS=$PWD/logins.json
ottla health -w --exit-when-healthy
"""
ANSWERS = {
    "ottla secure ": "--password-file password",
    "ottla user add billing": "--password-file password",
    "ottla login": "--password-file password -y",
}
"""Options in place of the answers that a person would type."""


@pytest.mark.real_system
def test_the_operators_own_commands_do_not_block_mode_on(tmp_path: Path) -> None:
    if reason := why_not():
        pytest.skip(reason)
    commands = PAGE.read_text().split(f"{Path(__file__).name}\n")[1].split("```")[0]
    for command, options in ANSWERS.items():
        commands = commands.replace(command, f"{command} {options} ", 1)
    script = f"PATH={Path(sys.executable).parent}:$PATH{SETUP}{commands}ottla secure status -o json"
    done = subprocess.run([*WALLS, "bash", "-exc", script], cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "ANONYMOUS" not in done.stdout
    assert '"on"' in done.stdout
