"""`ottla start` leaves parts of libraries out, and the process can still use them afterwards."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from ottla.cli.cluster.node_libraries import CA_FILE

pytestmark = pytest.mark.slow

PROGRAM = """
import os, ssl, sys
from ottla.cli.cluster.node_libraries import CA_FILE, without_unused_parts

files, usual = [], ssl.SSLContext.set_default_verify_paths
ssl.SSLContext.set_default_verify_paths = lambda context: files.append(os.environ.get(CA_FILE)) or usual(context)
before = dict(os.environ)
with without_unused_parts():
    import ottla.broker.main
assert set(files) <= {os.devnull}, files
assert dict(os.environ) == before
assert not {"rich", "bz2", "lzma"} & sys.modules.keys()

import rich.console
ssl.create_default_context()
assert files[-1] == before.get(CA_FILE)
"""
IMPORTED_BEFORE = """
import sys, rich
from ottla.cli.cluster.node_libraries import without_unused_parts

with without_unused_parts():
    import rich.console
assert sys.modules["rich"] is rich
"""


def run_program(program: str, environment: dict[str, str] | None = None) -> None:
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("has_own_cas", [False, True])
def test_no_ca_is_read_until_the_node_makes_a_context(has_own_cas: bool, tmp_path: Path) -> None:
    environment = {name: value for name, value in os.environ.items() if name != CA_FILE}
    if has_own_cas:
        environment[CA_FILE] = str(tmp_path / "cas.pem")
    run_program(PROGRAM, environment)


def test_a_package_that_is_already_imported_stays() -> None:
    run_program(IMPORTED_BEFORE)


def test_kafka_schemas_load_without_hypothesis(tmp_path) -> None:
    program = """
import sys
from ottla.broker import main
from ottla.broker.settings import Settings

async def load(*arguments):
    import kio.index
    return 0

main._run = load
main.run_node(Settings(), version="test")
print("hypothesis" in sys.modules)
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"


def test_a_mirror_loads_kafka_schemas_without_hypothesis(tmp_path) -> None:
    program = "import sys, ottla.mirror.process, kio.schema.fetch.v13.request; print('hypothesis' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"
