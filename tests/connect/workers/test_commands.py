"""The command line manages the connectors of a worker."""

import asyncio
import json
import os
import re
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.connect.configuration import read_file
from ottla.connect.run import run as run_connectors
from tests.broker.transaction_markers import wait_for_markers
from tests.connect.workers.beating import configuration, ottla, starts, values, write
from tests.connect.workers.running import RunningWorker, until_answered, workers

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory in which the worker runs, and which has the module of the connectors."""
    return tmp_path_factory.mktemp("home")


@pytest.fixture(scope="module")
def worker(servers: LocalCluster, home: Path) -> Iterator[RunningWorker]:
    configuration(home, "a")
    with workers(servers, home, 1) as (running,):
        yield running


@pytest.fixture(autouse=True)
def _remove_connectors(servers: LocalCluster, worker: RunningWorker) -> Iterator[None]:
    yield
    for name in worker.ask("GET", "/connectors"):
        assert ottla(servers, "rm", name, "--yes") in (0, 3)  # the worker may still list one that the test has removed
    until_answered(lambda: worker.ask("GET", "/connectors") == [], worker.said)


def state(worker: RunningWorker, name: str) -> str | None:
    tasks = worker.tasks(name)
    return tasks[0]["state"] if tasks else None


def test_a_connector_from_its_file_to_its_end(
    servers: LocalCluster, home: Path, worker: RunningWorker, capsys: pytest.CaptureFixture[str]
) -> None:
    path = str(configuration(home, "one", "other"))
    assert ottla(servers, "apply", path, "--dry-run") == 0
    assert "[one] is new\n  + connector.class = beating:Beating\n" in capsys.readouterr().out
    assert worker.ask("GET", "/connectors") == []
    assert ottla(servers, "apply", path, "--yes") == 0
    until_answered(lambda: state(worker, "one") == state(worker, "other") == "RUNNING", worker.said)
    capsys.readouterr()
    assert ottla(servers, "ls") == 0
    assert capsys.readouterr().out.split()[6:10] == ["one", "source", "beating:Beating", "RUNNING"]

    assert ottla(servers, "restart", "one") == 0
    until_answered(lambda: len(starts(home, "one")) == 2, worker.said)
    assert ottla(servers, "pause", "one") == 0
    until_answered(lambda: state(worker, "one") == "PAUSED", worker.said)
    assert ottla(servers, "resume", "one") == 0
    until_answered(lambda: state(worker, "one") == "RUNNING" and len(starts(home, "one")) == 3, worker.said)

    Path(path).write_text(Path(path).read_text().replace('topic = "beats"', 'topic = "changed"', 1))
    assert ottla(servers, "apply", path, "--yes") == 0
    assert "[one]\n  - topic = beats\n  + topic = changed\n" in capsys.readouterr().out
    until_answered(lambda: len(starts(home, "one")) == 4, worker.said)
    assert ottla(servers, "stop", "one") == 0
    assert ottla(servers, "show", "one", "-o", "json") == 0
    assert json.loads(capsys.readouterr().out)["state"] == "STOPPED"
    assert len(starts(home, "other")) == 1  # all this did not touch it

    assert ottla(servers, "rm", "one", "--yes") == ottla(servers, "rm", "other", "--yes") == 0
    assert [ottla(servers, command, "one") for command in ("show", "pause", "restart")] == [3, 3, 3]
    until_answered(lambda: worker.ask("GET", "/connectors") == [], worker.said)


def test_a_source_continues_in_a_worker_where_run_has_stopped(
    servers: LocalCluster, home: Path, worker: RunningWorker
) -> None:
    path = configuration(home, "moved", topic="moved")

    async def run_for_a_while() -> None:
        running = asyncio.create_task(run_connectors(read_file(path), ",".join(servers)))
        await asyncio.to_thread(until_answered, lambda: ottla(servers, "offsets", "moved") == 0)
        running.cancel()
        await asyncio.wait([running])

    asyncio.run(run_for_a_while())
    assert ottla(servers, "apply", str(path), "--yes") == 0
    write(home, "three")
    until_answered(lambda: b"three" in values(servers, "moved"), worker.said)
    assert values(servers, "moved") == [b"one", b"two", b"three"]
    assert ottla(servers, "offsets", "moved", "--reset", "--yes") == 0
    until_answered(lambda: len(values(servers, "moved")) == 6, worker.said)  # it begins anew by itself


def test_a_password_is_nowhere_after_a_failed_login_and_a_new_one_heals_the_task(
    servers: LocalCluster, home: Path, worker: RunningWorker
) -> None:
    (home / "secrets").write_text("key=top-secret-word\n")
    path = configuration(home, "locked", use="Locked", topic="locked", password=f"${{file:{home}/secrets:key}}")
    assert ottla(servers, "apply", str(path), "--yes") == 0
    (task,) = until_answered(
        lambda: [each for each in worker.tasks("locked") if each["state"] == "RESTARTING"], worker.said
    )
    assert "ConnectionError: login failed: user=me password=***" in task["trace"]
    until_answered(lambda: "locked-0 failed, and tries again" in worker.said())
    places = [worker.said(), json.dumps(worker.ask("GET", "/connectors?expand=info&expand=status"))]
    places += [str(values(servers, topic)) for topic in ("connect-configs", "connect-status")]
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # any process may end meanwhile
            places.append(Path("/proc", pid, "cmdline").read_text(errors="replace"))
    assert [place for place in places if "top-secret-word" in place] == []
    (home / "secrets").write_text("key=open sesame\n")
    until_answered(lambda: state(worker, "locked") == "RUNNING", worker.said)


def test_a_stuck_connector_delays_no_other_one_and_a_killed_one_starts_again(
    servers: LocalCluster, home: Path, worker: RunningWorker
) -> None:
    assert ottla(servers, "apply", str(configuration(home, "stuck", use="Stuck")), "--yes") == 0
    until_answered(lambda: starts(home, "stuck"), worker.said)
    assert ottla(servers, "apply", str(configuration(home, "quick", topic="quick")), "--yes") == 0
    until_answered(lambda: state(worker, "quick") == "RUNNING", worker.said)
    os.kill(starts(home, "quick")[0], signal.SIGKILL)
    until_answered(lambda: len(starts(home, "quick")) == 2 and state(worker, "quick") == "RUNNING", worker.said)
    assert "the task's process was killed by SIGKILL" in worker.said()
    page = worker.page("/metrics")
    assert 'ottla_connect_restarts_total{connector="quick",task="0"} 1.0' in page
    assert 'ottla_connect_running{connector="stuck",task="0"} 0.0' in page
    (stuck,) = starts(home, "stuck")
    assert ottla(servers, "rm", "stuck", "--yes") == 0
    until_answered(lambda: not Path(f"/proc/{stuck}").exists(), worker.said)


def test_a_sink_reports_that_it_waits_for_its_topic(
    servers: LocalCluster, home: Path, worker: RunningWorker, capsys: pytest.CaptureFixture[str]
) -> None:
    path = home / "early.toml"
    path.write_text('[early]\nuse = "files-sink"\ntopics = ["later"]\ndirectory = "early"\n')
    assert ottla(servers, "apply", str(path), "--yes") == 0
    (task,) = until_answered(lambda: [each for each in worker.tasks("early") if "waiting" in each], worker.said)
    assert (task["state"], task["waiting"]) == ("RUNNING", "the topic later to be created")
    assert 'ottla_connect_waiting{connector="early",task="0"} 1.0' in worker.page("/metrics")
    assert ottla(servers, "show", "early") == 0
    assert "Task 0 is waiting for the topic later to be created." in capsys.readouterr().out
    until_answered(lambda: "early is waiting for the topic later to be created." in worker.said(), worker.said)
    assert ottla(servers, "rm", "early", "--yes") == 0


def test_a_refused_sink_is_reported_with_the_code_of_the_store_until_it_writes(
    servers: LocalCluster, home: Path, worker: RunningWorker, capsys: pytest.CaptureFixture[str]
) -> None:
    pytest.importorskip("obstore", reason="obstore is not installed")
    is_repaired = threading.Event()

    class Store(BaseHTTPRequestHandler):
        def do_HEAD(self) -> None:
            self.send_error(403)  # the login may only write

        do_GET = do_HEAD

        def do_PUT(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            is_accepted = is_repaired.is_set() or self.path.endswith(".checkpoint")
            body = b"" if is_accepted else b"<Error><Code>ExpiredToken</Code></Error>"
            self.send_response(400 if body else 200)
            self.send_header("ETag", '"1"')
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def doctor() -> str:
        capsys.readouterr()
        assert run(["doctor", "--servers", ",".join(servers)]) == 0
        return capsys.readouterr().out

    with sync.connect(servers.servers) as client, client.producer() as producer:
        producer.send("archived", b"tea")
    with HTTPServer(("127.0.0.1", 0), Store) as store:
        threading.Thread(target=store.serve_forever, daemon=True).start()
        try:
            (home / "keys").write_text("key=dummy\n")
            (path := home / "archive.toml").write_text(
                '[archive]\nuse = "objects-sink"\ntopics = ["archived"]\nurl = "s3://archive"\nevery_s = 3\n'
                f'endpoint = "http://127.0.0.1:{store.server_port}"\n'
                f'credentials = "access_key_id=${{file:{home}/keys:key}} secret_access_key=${{file:{home}/keys:key}}"\n'
            )
            assert ottla(servers, "apply", str(path), "--yes") == 0
            until_answered(lambda: state(worker, "archive") == "RESTARTING", worker.said)
            until_answered(lambda: state(worker, "archive") == "RUNNING", worker.said)  # it collects its next batch
            failing = 'ottla_connect_failing{code="ExpiredToken",connector="archive",task="0"} 1.0'
            assert failing in worker.page("/metrics")
            assert re.search("warning +The connector archive fails\\. .*ExpiredToken", doctor())
            is_repaired.set()
            until_answered(lambda: "connector" not in doctor(), worker.said)
            assert "ottla_connect_failing{" not in worker.page("/metrics")
        finally:
            store.shutdown()


def test_a_task_runs_in_another_python_and_restarts_when_it_needs_too_much_memory(
    servers: LocalCluster, home: Path, worker: RunningWorker
) -> None:
    path = configuration(home, "elsewhere", topic="elsewhere")
    path.write_text(path.read_text() + f'python = "{sys.executable}"\n')
    assert ottla(servers, "apply", str(path), "--yes") == 0
    until_answered(lambda: state(worker, "elsewhere") == "RUNNING", worker.said)
    (pid,) = starts(home, "elsewhere")
    assert "ottla.connect.workers.task_program" in Path(f"/proc/{pid}/cmdline").read_text()
    path.write_text(path.read_text() + 'memory.max = "1 MiB"\n')
    assert ottla(servers, "apply", str(path), "--yes") == 0
    until_answered(lambda: len(starts(home, "elsewhere")) > 2, worker.said)
    assert "the task's process needs more than memory.max" in worker.said()
    assert ottla(servers, "rm", "elsewhere", "--yes") == 0


def test_wrong_settings_are_refused_before_anything_is_stored(
    servers: LocalCluster, home: Path, worker: RunningWorker, capsys: pytest.CaptureFixture[str]
) -> None:
    path = configuration(home, "bad", password="plain")
    assert ottla(servers, "apply", str(path), "--yes") != 0
    assert "password contains a secret. Write a reference to it" in capsys.readouterr().err
    config = {"connector.class": "files-sink", "topics": "t", "directory": "d", "access.token": "plain"}
    response = worker.ask("POST", "/connectors", {"name": "bad", "config": config})
    assert (response["error_code"], response["message"]) == (400, "access.token contains a secret.")
    response = worker.ask("POST", "/connectors", {"name": "bad", "config": {"connector.class": "files-snik"}})
    assert response["message"] == "there is no connector files-snik."
    assert "bad" not in worker.ask("GET", "/connectors")


def test_web_pages_of_others_may_not_use_the_port(worker: RunningWorker) -> None:
    for header in ({"origin": "https://example.org"}, {"host": "example.org"}):
        assert worker.ask("POST", "/connectors/quick/restart", **header)["error_code"] == 403


def test_a_secret_protects_the_port(servers: LocalCluster, home: Path) -> None:
    (home / "key").write_text("0123456789abcdef")
    with workers(servers, home, 1, secret_file=str(home / "key")) as (worker,):
        assert until_answered(lambda: worker.ask("GET", "/health")["status"] == "healthy")
        assert worker.ask("GET", "/connectors")["error_code"] == 401
        assert worker.ask("GET", "/connectors", authorization="Bearer 0123456789abcdeX")["error_code"] == 401
        assert isinstance(worker.ask("GET", "/connectors", authorization="Bearer 0123456789abcdef"), list)
        basic = "Basic OjAxMjM0NTY3ODlhYmNkZWY="  # curl -u :0123456789abcdef
        assert isinstance(worker.ask("GET", "/connectors", authorization=basic), list)


def test_dead_letters_are_written_again_once(servers: LocalCluster, capsys: pytest.CaptureFixture[str]) -> None:
    headers: Any = {
        "own": b"1",
        "__connect.errors.topic": b"orders",
        "__connect.errors.exception.message": b"no such table",
    }
    with sync.connect(servers.servers) as client, client.producer() as producer:
        producer.send("dlq.connect-copy", b"{}", key=b"7", headers=headers)
        assert ottla(servers, "dead", "copy") == 0
        assert capsys.readouterr().out.split("\n")[1].split() == ["orders", "7", "{}", "no", "such", "table"]
        for _ in range(2):
            assert ottla(servers, "dead", "copy", "--retry", "--yes") == 0
        wait_for_markers(client, "orders")
        with client.consumer("orders") as consumer:
            assert [(found.key, found.value, found.headers) for found in consumer.read_to_end()] == [
                (b"7", b"{}", (("own", b"1"),))
            ]
