"""Every command names an advertised address that it cannot reach, with the remedy."""

import asyncio
import os
import shlex
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from ottla.broker.settings import Settings
from ottla.cli.cluster import unreachable
from ottla.cli.cluster.doctor import show_doctor
from ottla.cli.cluster.status import show_status
from ottla.cli.output import Output
from ottla.client import connect, sync
from ottla.client.admin import ClusterDescription, NodeDescription
from ottla.client.errors import OttlaError
from ottla.client.testing import cluster
from tests.helpers.diagnosis import examine
from tests.helpers.ports import free_ports

pytestmark = pytest.mark.slow

FILES = {
    "input.txt": "hello\n",
    "sink.toml": '[archive]\nuse = "files-sink"\ntopics = ["t"]\ndirectory = "archive"\n',
    "copying.py": 'from ottla.streams import App\napp = App("copying")\napp.stream("t", value=str).to("u")\n',
}
COMMANDS = [
    "produce t",
    "consume t",
    "consume t -g g",
    "sql 'from t'",
    "group ls",
    "group show g",
    "queue put t",
    "txn ls",
    "node ls",
    "backup create backups",
    "status",
    "health",
    "doctor",
    "connect run sink.toml",
    "streams run copying.py",
]


@pytest.fixture(scope="module")
def addresses() -> Iterator[tuple[str, str]]:
    """The address of a node's external listener, and the one that it advertises, which refuses connections."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        listen, advertised = f"127.0.0.1:{free_ports(1)[0]}", f"127.0.0.1:{closed.getsockname()[1]}"
        with cluster(http_external_listen=listen, http_external_advertise=advertised) as nodes:
            with sync.connect(nodes.servers) as client:
                client.admin.create_topic("t")
            yield listen, advertised


@pytest.mark.parametrize("command", COMMANDS)
async def test_a_command_names_the_address(addresses: tuple[str, str], command: str, tmp_path: Path) -> None:
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    with (tmp_path / "input.txt").open() as records:
        process = await asyncio.create_subprocess_exec(
            Path(sys.executable).with_name("ottla"),
            *shlex.split(command),
            cwd=tmp_path,
            env={**os.environ, "OTTLA_SERVERS": addresses[0]},
            stdin=records,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
        )
    try:
        output = await asyncio.wait_for(process.stdout.readuntil(b"http.external.advertise"), 25)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.communicate()
    assert addresses[1] in output.decode()


def test_status_and_doctor_fail(addresses: tuple[str, str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(OttlaError, match=f"n1 advertises {addresses[1]}"):
        show_status(addresses[0], Output.table, watch=False)
    assert "0 voters" not in capsys.readouterr().out
    assert show_doctor(addresses[0], Output.table) == 1
    assert "Start it" not in capsys.readouterr().out


def test_a_node_that_has_just_failed_is_no_wrong_address(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    defaults = Settings()
    assert defaults.raft_election_max_ms + defaults.broker_session_timeout_ms < 1000 * unreachable.FENCING_S
    monkeypatch.setattr(unreachable, "FENCING_S", 60.0)  # a busy machine needs longer; the wait ends with the fencing
    with cluster(3) as nodes:
        nodes.kill(3)
        show_status(nodes.servers[0], Output.table, watch=False)
    assert "advertises" not in capsys.readouterr().out


@pytest.mark.parametrize(
    ("external", "finding"),
    [
        (None, "n2 has no external HTTP port"),
        (("host", 1), "all send external clients to host:1"),
        (("host", 2), "could found a second cluster"),  # only said of nodes on several machines
    ],
)
async def test_doctor_behind_one_external_host(external: tuple[str, int] | None, finding: str) -> None:
    async with cluster() as running, connect(running.servers) as client:
        [node] = (await client.admin.describe_cluster()).nodes
    first = replace(node.endpoint, host="host", http_internal=("n1", 7080), http_external=("host", 1))
    second = replace(first, broker_id=2, http_internal=("n2", 7080), http_external=external)
    nodes = tuple(
        NodeDescription(endpoint, replace(node.details, node_id=endpoint.broker_id), None)
        for endpoint in (first, second)
    )
    assert finding in str(examine(ClusterDescription("c", 1, 1, 1, 1, nodes), ()))
