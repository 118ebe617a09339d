"""`ottla dev` removes the logins that another cluster has left for its ports, and no others."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from ottla.cli.cluster import dev, dev_nodes
from ottla.cli.cluster.dev_state import DevNode, identify, new_state
from ottla.cli.main import run
from ottla.client.cluster.login import VARIABLE, SavedLogin, logins_file, read_logins, save_login
from ottla.client.cluster.tls import MACHINE
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow

OWN, OTHER = (f"-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n" for body in ("b3du", "b3RoZXI="))


@pytest.fixture(autouse=True)
def _logins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, str(tmp_path / "logins.json"))


@pytest.mark.processes
def test_a_login_of_a_wiped_cluster_blocks_nothing(tmp_path: Path) -> None:
    (port,) = dev.free_ports(1)
    address, data = f"127.0.0.1:{port}", ("--data", str(tmp_path / "dev"))
    save_login(SavedLogin((address,), MACHINE, "token"))
    try:
        start = ["dev", "-n", "1", "--detach", "--base-http", str(port), "--base-kafka", "0", *data]
        started = subprocess.run([sys.executable, "-m", "ottla.cli.main", *start], capture_output=True, text=True)
        assert started.returncode == 0, started.stderr
        assert f"Removed the login for {address} from " in started.stderr
        assert run(["topic", "ls", "--servers", address]) == 0
    finally:
        run(["dev", "wipe", "-y", *data])


@pytest.mark.parametrize(
    ("is_new", "ca", "is_kept"),
    [(True, None, False), (True, OWN, False), (False, OTHER, False), (False, OWN, True), (False, None, True)],
    ids=["new", "new with a CA", "other CA", "own CA", "no CA"],
)
def test_only_stale_addresses_are_removed(tmp_path: Path, is_new: bool, ca: str | None, is_kept: bool) -> None:
    (tmp_path / "n1/tls").mkdir(parents=True)
    (tmp_path / "n1/tls/ca.pem").write_text(OWN)
    save_login(SavedLogin(("127.0.0.1:2",), OTHER, "other port"))
    save_login(SavedLogin(("127.0.0.1:1", "a:7080"), ca, "through a tunnel"))
    dev._forget_logins_of_other_clusters(tmp_path, new_state([1]), is_new=is_new)
    kept = ("127.0.0.1:1", "a:7080") if is_kept else ("a:7080",)
    assert [login.servers for login in read_logins(logins_file())] == [kept, ("127.0.0.1:2",)]


def test_the_wait_for_a_starting_node_does_not_need_the_tls_of_a_saved_login(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dev_nodes, "listens", lambda pid, port: True)
    with cluster() as without_tls:
        save_login(SavedLogin(tuple(without_tls), MACHINE, "token"))
        port = int(without_tls.servers[0].rpartition(":")[2])
        assert dev_nodes._serves(DevNode(number=1, port=port, process=identify(os.getpid())))
