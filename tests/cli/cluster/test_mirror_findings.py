"""What `ottla doctor` and `ottla topic show` say about mirrors and their topics."""

import json
from pathlib import Path

import pytest

from ottla.broker.diagnosis.findings import ADVICE, ERROR, WARNING, Finding
from ottla.broker.diagnosis.mirrors import mirror_problems
from ottla.broker.diagnosis.readers import reader_problems
from ottla.cli.cluster.dev_nodes import write_secret
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.reports.mirrors import report_of
from ottla.client.testing import cluster
from ottla.connect.capture import table_audit
from ottla.protocol.mirror_state import MirrorState, Notice, Promotion
from ottla.protocol.progress import Progress
from tests.helpers.diagnosis import examine
from tests.mirror.states import HOUR_MS, running, store

from .descriptions import three, topic

LATE = Notice("a has later records.", "Move its producers.", topics=("a",))
FINISHED = {"ended_ms": 1, "seen_ms": 1, "whole_ms": 1, "promoted": frozenset({"a"})}


def found(state: MirrorState, now_ms: int = 0) -> list[Finding]:
    return [*mirror_problems({state.name: report_of(state, now_ms or running().seen_ms)})]


@pytest.mark.parametrize("changes", [{}, FINISHED, FINISHED | {"problem": "the source does not respond"}])
def test_a_healthy_or_finished_mirror_has_no_finding(changes: dict) -> None:
    assert found(running(**changes)) == []


@pytest.mark.parametrize(
    ("changes", "severity", "what", "then"),
    [
        ({"seen_ms": 1, "whole_ms": 1}, ERROR, "does not run", "ottla mirror run"),
        ({"promotion": Promotion(("a",), False, "")}, ERROR, "promotion of a has begun", "ottla mirror promote"),
        ({"whole_ms": 1}, ERROR, "no complete cut", "ottla mirror show --name main"),
        ({"whole_ms": 1, "cut": None}, ERROR, "first cut", "ottla mirror show --name main"),
        ({"notices": (Notice("No schemas.", "Set registry.", blocks=True),)}, ERROR, "No schemas.", "Set registry."),
        (FINISHED | {"notices": (LATE,)}, WARNING, "later records", "Move its producers."),
        (FINISHED | {"saved": ("removed.a",)}, ADVICE, "removed.a", "ottla consume"),
        ({"notices": (Notice("No quota."),)}, ADVICE, "No quota.", "ottla mirror show --name main"),
    ],
)
def test_each_problem_has_its_severity_and_a_remedy(changes: dict, severity: str, what: str, then: str) -> None:
    (finding,) = found(running(**changes))
    assert (finding.severity, what in finding.text, then in finding.remedy) == (severity, True, True), finding


def test_a_lag_of_a_minute_is_tolerated() -> None:
    state = running(seen_ms=HOUR_MS, whole_ms=HOUR_MS - 60_000)
    assert [len(found(state, HOUR_MS + later_ms)) for later_ms in (0, 1)] == [0, 1]


def test_no_remedy_sets_a_config_that_the_mirror_would_set_back() -> None:
    (finding,) = examine(three(), (topic((1, 2, 3), min_insync_replicas="1", mirror_writer="main"),))
    progress = Progress("workers", "jobs", None, "queue", "behind", 1, lag=5, risk="time", expires_ms=HOUR_MS)
    (risk,) = reader_problems([progress], 0, lambda _: True, {})
    assert all("in the source" in each and "topic set" not in each for each in (finding.remedy, risk.remedy))


@pytest.mark.slow
def test_the_commands_in_a_cluster_with_mirrors(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    write_secret(tmp_path)
    with cluster(secret_file=str(next(tmp_path.iterdir()))) as servers, sync.connect(servers) as client:

        def printed(*words: str) -> str:
            capsys.readouterr()
            run([*words, "--servers", servers.servers[0]])
            return capsys.readouterr().out

        def findings() -> list[tuple[str, str, str]]:
            return [tuple(each.values())[:3] for each in json.loads(printed("doctor", "-o", "json"))]

        for name in ("jobs", "_mirror.mine"):
            client.admin.create_topic(name, 1)
        with client.producer() as producer:
            producer.send("jobs", b"done")
            producer.send("jobs", b"waiting", timestamp_ms=running().seen_ms - 4 * HOUR_MS)
            producer.send("_mirror.mine", b"no state")
        with client.queue("jobs", group="workers") as queue:
            queue.take().ack()
        assert "No worker consumes jobs" in findings()[0][1]
        assert "read-only" not in printed("topic", "show", "jobs")

        # The queue, the connectors and the tables of the source are not examined.
        store(servers, running())
        client.admin.alter_topic_config("jobs", {"mirror.writer": "main"})
        for name in ("connect-work", "connect-configs", "connect-status"):
            client.admin.create_topic(name, 1, config={"mirror.writer": "main"})
        monkeypatch.setattr(table_audit, "TableRegistry", None)
        assert findings() == []
        assert "by the mirror main, and is read-only" in printed("topic", "show", "jobs")
        assert "has the state of the mirror main" in printed("topic", "show", "_mirror.main")
        assert "mine" not in printed("mirror", "show")

        store(servers, running("other", notices=(Notice("A \x1b[2J group.", "Rename \x1b it.", blocks=True),)))
        assert findings() == [(ERROR, "Mirror other: A \\x1b[2J group.", "Rename \\x1b it.")]

        store(servers, running(seen_ms=1, whole_ms=1))  # the mirror main stops
        client.admin.add_user("admin", "a long password", is_super=True)
        client.admin.add_user("watcher", "a long password")
        client.admin.grant("watcher", "describe", "topic:*")
        client.admin.grant("watcher", "describe", "cluster")
        client.admin.grant("watcher", "read", "topic:_mirror.other")
        (tmp_path / "token").write_text(client.admin.add_token("watcher", expires_s=3600))
        monkeypatch.setenv("OTTLA_TOKEN_FILE", str(tmp_path / "token"))
        client.admin.set_security_mode("on")
        other, main = findings()
        assert (other[0], main[0]) == (ERROR, ERROR)
        assert ("Mirror other" in other[1], "may not see" in main[1], "main" in main[1]) == (True, True, False)
