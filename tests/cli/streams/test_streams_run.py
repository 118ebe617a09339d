"""`ottla streams`: a program in a file becomes one or several workers, and its mistakes are explained."""

import json
import os
import re
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.cli.streams.run import http_of, load_app
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import read_until

PROGRAM = """
from ottla.streams import App

app = App("words")
app.stream("lines", value=str).flat_map(str.split).key_by(str.lower).to("words")
"""


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=2) as running:
        with sync.connect(running.servers) as client:
            client.admin.create_topic("lines")
            client.admin.create_topic("words")
        yield running


@pytest.fixture
def program(tmp_path: Path) -> Path:
    path = tmp_path / "words.py"
    path.write_text(PROGRAM)
    return path


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
def test_workers_process_the_topic_until_a_signal(servers: LocalCluster, program: Path, workers: int) -> None:
    command = [sys.executable, "-m", "ottla.cli.main", "streams", "run", str(program), "--workers", str(workers)]
    started = subprocess.Popen([*command, "--servers", ",".join(servers)], stderr=subprocess.PIPE, text=True)
    assert started.stderr is not None
    try:
        ports = [re.search(r"http://(\S+)/metrics", read_until(started.stderr, "/metrics")) for _ in range(workers)]
        with sync.connect(servers.servers) as client, client.producer(value=str) as producer:
            producer.send("lines", f"Done BY {workers}")
            with client.consumer("words", key=str) as consumer:
                assert str(workers) in (record.key for record in consumer)
        pages = []
        for port in ports:
            assert port is not None
            with urllib.request.urlopen(f"http://{port[1]}/metrics") as page:
                pages.append(page.read().decode())
        assert any('step="flat_map str.split"} 1.0' in page for page in pages)
    finally:
        started.send_signal(signal.SIGTERM)
        _, reported = started.communicate(timeout=30)
    assert started.returncode == 128 + signal.SIGTERM, reported


@pytest.mark.parametrize(
    ("given", "options"),
    [
        (None, []),
        ("off", ["--http", "off"]),
        ("0.0.0.0:8088", ["--http", "0.0.0.0:8090"]),
        ("[::1]:0", ["--http", "[::1]:0"]),
    ],
)
def test_each_worker_has_a_port_of_its_own(given: str | None, options: list[str]) -> None:
    assert http_of(2, given) == options


def test_the_steps_are_shown(program: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["streams", "show", str(program)]) == 0
    assert "  flat_map str.split\n" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("text", "suffix", "code", "said"),
    [
        (None, "", 3, "there is no file"),
        ("x = 1", "", 2, "has no applications"),
        (PROGRAM + 'other = App("other")', "", 2, "has 2 applications. Choose one:"),
        (PROGRAM, ":nope", 3, "has no App with the name nope"),
        (PROGRAM + "1/0", "", 1, "words.py:6 raised ZeroDivisionError: division by zero"),
        (PROGRAM + "def", "", 1, "words.py:6 raised SyntaxError"),
        (PROGRAM + "\0", "", 1, "words.py raised"),
        ('from ottla.streams import App\napp = App("")', "", 1, "words.py:2: name is ''"),
        ('from ottla.streams import App\napp = App("my app")', "", 1, "words.py:2: name is 'my app'"),
        (PROGRAM + 'app.stream("a b")', "", 1, "words.py:6: topic is 'a b'"),
        (PROGRAM + 'app.stream("a").to("a b")', "", 1, "words.py:6: topic is 'a b'"),
        (PROGRAM + 'app.stream("a", key=str).count("a b")', "", 1, "words.py:6: the name of a store is 'a b'"),
        (PROGRAM + "app.run()", "", 1, 'while it is loaded. Put this behind: if __name__ == "__main__":'),
    ],
)
def test_mistakes_in_the_file_are_explained(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    text: str | None,
    suffix: str,
    code: int,
    said: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    path = Path("words.py")
    if text is not None:
        path.write_text(text)
    assert run(["streams", "run", f"{path}{suffix}"]) == code
    assert said in capsys.readouterr().err


def test_a_program_does_not_replace_a_module_of_its_name(tmp_path: Path) -> None:
    path = tmp_path / "json.py"
    path.write_text(PROGRAM)
    assert load_app(str(path)).name == "words"
    assert sys.modules["json"] is json


@pytest.mark.slow
def test_a_missing_topic_is_named_with_the_command(
    servers: LocalCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "words.py"
    path.write_text(PROGRAM.replace('"lines"', '"linse"'))
    assert run(["streams", "run", str(path), "--servers", ",".join(servers), "--http", "off"]) == 3
    assert "there is no topic linse. Create it: ottla topic create linse" in capsys.readouterr().err


def children_of(process: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{process}/task/{process}/children").read_text().split()]


@pytest.mark.slow
def test_a_killed_worker_starts_again_and_none_survives_the_command(servers: LocalCluster, program: Path) -> None:
    # It has its own application and topics, since what it leaves uncommitted would count in another test's metrics.
    program.write_text(PROGRAM.replace('"words"', '"killed"').replace('"lines"', '"killed-lines"'))
    with sync.connect(servers.servers) as client:
        client.admin.create_topic("killed-lines")
        client.admin.create_topic("killed")
    command = [sys.executable, "-m", "ottla.cli.main", "streams", "run", str(program), "--workers", "2"]
    started = subprocess.Popen([*command, "--servers", ",".join(servers)], stderr=subprocess.PIPE, text=True)
    assert started.stderr is not None
    try:
        for _ in range(2):
            read_until(started.stderr, "/metrics")
        os.kill(children_of(started.pid)[0], signal.SIGKILL)
        assert read_until(started.stderr, "was killed by") == "Worker 1 was killed by SIGKILL, and starts again.\n"
        read_until(started.stderr, "/metrics")
        with sync.connect(servers.servers) as client, client.producer(value=str) as producer:
            producer.send("killed-lines", "again")
            with client.consumer("killed", key=str) as consumer:
                assert "again" in (record.key for record in consumer)
    finally:
        started.kill()
        started.communicate()  # stderr ends when the last worker does


@pytest.mark.slow
def test_a_worker_that_fails_ends_the_command(servers: LocalCluster, tmp_path: Path) -> None:
    path = tmp_path / "fails.py"
    path.write_text(PROGRAM.replace('"words"', '"fails"').replace("str.lower", "int").replace("lines", "bad-lines"))
    with sync.connect(servers.servers) as client, client.producer(value=str) as producer:
        producer.send("bad-lines", "no number")
    command = [sys.executable, "-m", "ottla.cli.main", "streams", "run", str(path), "--workers", "2"]
    ended = subprocess.run(
        [*command, "--servers", ",".join(servers)], capture_output=True, text=True, timeout=60, check=False
    )
    assert ended.returncode == 1
    assert "OTTLA-STEP-FAILED: key_by int failed for the record bad-lines-" in ended.stderr
