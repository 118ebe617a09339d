"""Nodes do not load the modules that are named here, so that they start fast and an idle node is small."""

import importlib.util
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

NEVER = {"cryptography.x509", "jwt", "pydantic", "re2", "kio", "tomllib", "sqlite3", "xml"}
OF_COMMANDS = {"typer", "click", "ottla.cli", "uvloop"}
OF_PEOPLE = {f"ottla.broker.http.{name}" for name in ("records", "groups", "events")}
OF_KAFKA = {f"ottla.broker.kafka.{name}" for name in ("server", "connection", "request_context")}
OF_COLD_REQUESTS = {
    *(f"ottla.broker.kafka.apis.{name}" for name in ("join_group", "offset_commit", "create_topics", "configs")),
    *(f"ottla.broker.kafka.{name}" for name in ("authorization", "enforcement", "permissions")),
}
OF_CLIENTS = {
    f"ottla.client.{name}"
    for name in (
        *("client", "admin", "producer", "consumer", "group_consumer"),
        *("cluster.metadata", "cluster.connection", "consume.fetcher", "produce.sender"),
    )
}
OF_OBSERVERS = {"ottla.raft.membership.observer"}

FIRST_CLUSTER = """
import sys
from ottla.client.testing import cluster
with cluster():
    print(*sys.modules)
"""
ISSUER = 'oauth_issuer="a", oauth_audience="b", oauth_jwks="https://127.0.0.1/keys"'
"""The issuer is asked only with the first token."""
WITH_KAFKA = FIRST_CLUSTER.replace("cluster()", f"cluster(kafka=True, {ISSUER})")
COMMAND = """
import sys
from ottla.cli.main import run
assert run(["start", "--set", "nonsense"]) == 2  # told once all is loaded
print(*sys.modules)
"""
READY_NODE = """
import os, sys, threading
from ottla.cli.main import main

def tell_modules():
    sys.stdin.read()
    print(*sys.modules, flush=True)
    os._exit(0)

threading.Thread(target=tell_modules, daemon=True).start()
main(["start", "--http", "127.0.0.1:0", "--kafka", "127.0.0.1:0"])
"""


def test_the_lists_name_modules_that_exist() -> None:
    for name in OF_PEOPLE | OF_KAFKA | OF_COLD_REQUESTS | OF_CLIENTS | OF_OBSERVERS:
        assert importlib.util.find_spec(name) is not None, name


def loaded_by(program: str) -> set[str]:
    """Return the modules in memory, and their packages."""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    modules = done.stdout.split()
    assert "ottla.broker.node" in modules
    return {*modules, *(module.split(".")[0] for module in modules)}


def test_the_first_cluster_of_a_process_loads_no_more_than_its_node_needs() -> None:
    unwanted = NEVER | OF_COMMANDS | OF_PEOPLE | OF_KAFKA | OF_COLD_REQUESTS | OF_CLIENTS | OF_OBSERVERS
    assert not loaded_by(FIRST_CLUSTER) & unwanted


def test_the_kafka_listener_loads_schemas_only_on_demand() -> None:
    found = loaded_by(WITH_KAFKA)
    assert found >= OF_KAFKA
    assert not found & (NEVER | OF_COMMANDS | OF_PEOPLE | OF_COLD_REQUESTS | OF_CLIENTS)


def test_a_started_node_has_no_libraries_of_other_commands() -> None:
    assert not loaded_by(COMMAND) & (NEVER | OF_PEOPLE | OF_KAFKA | OF_COLD_REQUESTS | OF_CLIENTS | OF_OBSERVERS)


@pytest.mark.processes
def test_a_ready_node_of_the_command_has_only_what_it_uses(tmp_path: Path) -> None:
    command, pipe = [sys.executable, "-c", READY_NODE], subprocess.PIPE
    with subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as node:
        assert node.stderr is not None
        assert any("node.ready" in line for line in node.stderr)
        found = set(node.communicate(timeout=60)[0].split())
    assert found >= OF_KAFKA
    assert not found & (NEVER | OF_PEOPLE | OF_COLD_REQUESTS | OF_CLIENTS | OF_OBSERVERS)
