"""Commands end at once when a signal comes while they start, and in good order while they work."""

import itertools
import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.client.testing import LocalCluster, cluster

pytestmark = [pytest.mark.slow, pytest.mark.real_executable]

COMMAND = [sys.executable, "-m", "ottla.cli.main"]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


@pytest.mark.parametrize("command", [COMMAND[1:], [str(Path(sys.executable).with_name("ottla"))]], ids=["-m", "script"])
def test_ctrl_c_before_the_command_has_begun(command: list[str]) -> None:
    """The module ``typing`` is loaded before ``main`` can be called."""
    with socket.create_server(("127.0.0.1", 0)) as silent:  # so the command cannot end before the signal
        _interrupted([*command, "topic", "ls", "--servers", f"127.0.0.1:{silent.getsockname()[1]}"], "typing")


def test_ctrl_c_is_handled_before_other_modules_are_loaded() -> None:
    command = [sys.executable, "-X", "importtime", *COMMAND[1:], "--help"]
    output = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stderr
    loaded = [line.rpartition("|")[2] for line in output.splitlines()]
    before = loaded[: loaded.index(" ottla.cli")]
    imported = itertools.takewhile(lambda name: name.startswith("  "), reversed(before))  # they come first, indented
    assert [name.strip() for name in imported] == ["ottla"]


@pytest.mark.parametrize(
    ("arguments", "loaded"),
    [
        ("consume orders -f", "ottla.client.errors"),
        ("consume orders -f", "typer"),
        ("consume orders -f", "aiohttp.http"),
        ("topic ls", "ottla.cli.app"),
        ("start --http 127.0.0.1:0 --kafka off --data", "structlog"),
        ("start --http 127.0.0.1:0 --kafka off --data", "ottla.broker.config"),
    ],
)
def test_ctrl_c_while_modules_are_loaded(servers: LocalCluster, tmp_path: Path, arguments: str, loaded: str) -> None:
    more = [str(tmp_path)] if arguments.startswith("start") else ["--servers", ",".join(servers)]
    _interrupted([*COMMAND[1:], *arguments.split(), *more], loaded)


def _interrupted(arguments: list[str], loaded: str) -> None:
    """Interrupt a command when it loads this module. Python lists the loaded modules on standard error.

    The small pipe stops the command if this process falls behind. Otherwise it might have started or ended by then.
    """
    command = [sys.executable, "-X", "importtime", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, pipesize=4096) as process:
        assert process.stderr is not None
        while process.stderr.readline().rpartition("|")[2].strip() != loaded:
            assert process.poll() is None
        process.send_signal(signal.SIGINT)
        output = process.communicate(timeout=60)[1]
    assert process.returncode == 130
    assert "Traceback" not in output
    assert "KeyboardInterrupt" not in output


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_a_member_that_is_ended_commits_and_leaves_its_group(
    servers: LocalCluster, number: signal.Signals, capfd: pytest.CaptureFixture[str]
) -> None:
    topic = group = number.name.lower()
    address = ("--servers", ",".join(servers))
    subprocess.run([*COMMAND, "produce", topic, *address], input=b"one\n", check=True, timeout=60)
    command = [*COMMAND, "consume", topic, "-g", group, "-f", *address]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as member:
        assert member.stdout is not None
        assert member.stdout.readline() == b"one\n"
        member.send_signal(number)
        printed, reported = member.communicate(timeout=60)
    unexpected = [line for line in reported.splitlines() if not line.startswith(b"Waiting for partitions")]  # slow join
    assert (printed, unexpected) == (b"", [])
    assert member.returncode == 128 + number
    capfd.readouterr()
    assert run(["group", "show", group, "-o", "json", *address]) == 0
    shown = json.loads(capfd.readouterr().out)
    assert (shown["members"], shown["partitions"][0]["committed"]) == ([], 1)


def test_signals_work_again_after_a_connection_to_the_cluster() -> None:
    """`ottla status -w` and others run one event loop after another."""
    program = (
        "import asyncio, signal; from ottla.cli.sdk import run_async; run_async(asyncio.sleep(0)); "
        "signal.raise_signal(signal.SIGTERM)"
    )
    assert subprocess.run([sys.executable, "-c", program], timeout=60).returncode == -signal.SIGTERM


SLOW_STOP = """
import asyncio, logging, signal
from ottla.cli.sdk import announcing_stop, run_async

async def work():
    print("runs", flush=True)
    try:
        await asyncio.Event().wait()
    finally:
        logging.getLogger("ottla.client").warning("The client keeps trying.", extra={"keeps_trying": True})
        logging.getLogger("ottla.client").warning("Not committed.")
        while True:
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                pass

signal.signal(signal.SIGINT, signal.default_int_handler)
run_async(announcing_stop(work()))
"""


def test_a_worker_announces_its_stop_and_a_second_ctrl_c_ends_it() -> None:
    command = [sys.executable, "-c", SLOW_STOP]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            assert process.stdout.readline() == "runs\n"
            process.send_signal(signal.SIGINT)
            assert process.stdout.readline() == "Stopping. Press Ctrl-C again to end at once.\n"
            assert process.stdout.readline() == "Not committed.\n"
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 130
        finally:
            process.kill()
