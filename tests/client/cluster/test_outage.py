"""Programs that wait for a lost cluster report it, and report its return."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import read_until

pytestmark = pytest.mark.slow

CONSUMER = """
import sys
import ottla.client.sync as ottla
with ottla.connect(sys.argv[1]) as client, client.consumer("outage", **eval(sys.argv[2])) as consumer:
    for record in consumer:
        print(record.value.decode(), flush=True)
        if record.value == b"two":
            break
"""


@contextmanager
def running(*command: str) -> Iterator["subprocess.Popen[str]"]:
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, *command], text=True, **pipes) as process:  # type: ignore[call-overload]
        try:
            yield process
        finally:
            process.kill()


def ottla(servers: LocalCluster, *arguments: str, value: str = "") -> str:
    command = [sys.executable, "-m", "ottla.cli.main", *arguments, "--servers", ",".join(servers)]
    return subprocess.run(command, input=value, text=True, capture_output=True, timeout=60, check=True).stdout


def send(servers: LocalCluster, value: str) -> None:
    ottla(servers, "produce", "outage", value=value)


def hears_of_the_end(process: "subprocess.Popen[str]") -> bool:
    assert process.stderr is not None
    gone = read_until(process.stderr, "The client keeps trying")
    return gone.startswith("OTTLA-CONNECT-FAILED: no node answered (127.0.0.1:") and gone.endswith(
        "The client keeps trying.\n"
    )


def test_readers_get_an_error() -> None:
    """All readers share one outage, since each needs seconds to be sure of it."""
    with cluster(num_partitions=1) as servers, ExitStack() as programs:
        send(servers, "one\n")
        address = ",".join(servers)
        command = ["-m", "ottla.cli.main", "consume", "outage", "-f", "--servers", address]
        commands = [["-c", CONSUMER, address, options] for options in ("{}", "{'group': 'g'}")] + [command]
        readers = [programs.enter_context(running(*each)) for each in commands]
        assert [reader.stdout.readline() for reader in readers if reader.stdout] == ["one\n"] * 3
        servers.kill(1)
        assert [hears_of_the_end(reader) for reader in readers] == [True] * 3
        servers.start(1)
        send(servers, "two\n")
        assert [reader.stdout.readline() for reader in readers if reader.stdout] == ["two\n"] * 3


def test_a_writer_gets_an_error() -> None:
    with (
        cluster(num_partitions=1) as servers,
        running("-m", "ottla.cli.main", "produce", "outage", "--servers", ",".join(servers)) as process,
    ):
        assert process.stdin is not None
        assert process.stderr is not None
        ottla(servers, "topic", "create", "outage")
        process.stdin.write("one\n")
        process.stdin.flush()
        assert ottla(servers, "consume", "outage", "-f", "-n", "1") == "one\n"
        servers.kill(1)
        process.stdin.write("two\n")
        process.stdin.flush()
        assert hears_of_the_end(process)
        servers.start(1)
        process.stdin.close()
        assert read_until(process.stderr, " records in ").startswith("2 records in ")
