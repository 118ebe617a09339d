"""What the commands and the REST API show of tiered storage."""

import json
from pathlib import Path
from urllib.request import urlopen

import pytest
from msgspec.structs import replace

import ottla.client.sync as ottla
from ottla.broker.diagnosis.remote_store import remote_problems
from ottla.cli.main import run
from ottla.client.testing import cluster
from ottla.protocol.remote_storage import RemoteStoreDescription
from tests.helpers.polling import wait_until

pytestmark = pytest.mark.slow

HEALTHY = RemoteStoreDescription("A", True, True, "an old error", 899.0, 0, 0)
NOT_BEGUN = replace(HEALTHY, is_in_use=False)


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ({1: None, 2: None}, []),
        ({1: HEALTHY, 2: HEALTHY}, []),
        ({1: NOT_BEGUN, 2: None}, [("Tiered storage has not begun: no store is set on n2.", False)]),
        (
            {1: NOT_BEGUN, 2: replace(NOT_BEGUN, store_id="B")},
            [("Tiered storage has not begun: the nodes use different stores.", False)],
        ),
        ({1: NOT_BEGUN}, [("Tiered storage has not begun: every node must run.", False)]),
        (
            {1: HEALTHY, 2: replace(HEALTHY, is_available=False, last_error="refused", waiting_leaders=2)},
            [("n2 cannot use the remote store: refused. Partitions that it cannot lead until then: 2.", True)],
        ),
        (
            {1: replace(HEALTHY, upload_age_s=1200.0, last_error="")},
            [("n1 has records that have waited 20 minutes for their upload.", False)],
        ),
        (
            {1: replace(HEALTHY, damaged_reads=1)},
            [("n1 has found missing or damaged objects in the remote store since its start.", False)],
        ),
    ],
)
def test_problems(nodes: dict, expected: list[tuple[str, bool]]) -> None:
    assert [(each.text, each.severity == "error") for each in remote_problems(nodes)] == expected


def test_uploads_and_an_outage_are_shown(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def command(*arguments: str) -> tuple[int, str]:
        return run([*arguments, "--servers", nodes.servers[0]]), capsys.readouterr().out

    def get(path: str) -> dict:
        with urlopen(f"http://{nodes.servers[0]}/v1/{path}", timeout=30) as response:
            return json.load(response)

    def write() -> None:
        for _ in range(3):
            producer.send("t", bytes(60_000))
            producer.flush()

    store = tmp_path / "store"
    with cluster(remote_storage_url=str(store)) as nodes, ottla.connect(nodes.servers) as client:
        client.admin.create_topic("t", 1, config={"internal.segment.bytes": 100_000, "local.retention.bytes": 0})
        client.admin.create_topic("local", 1, config={"remote.storage.enable": "false"})
        with client.producer() as producer:
            write()
            wait_until(
                lambda: (get("topics/t")["partitions"][0]["remote"] or {}).get("local_start") == 2, interval_s=0.05
            )
            (row,) = json.loads(command("topic", "show", "t", "--output", "json")[1])["partitions"]
            names = ("start", "local_start", "remote_end", "end", "not_uploaded")
            assert [row[name] for name in names] == [0, 2, 2, 3, 1]
            assert row["remote_bytes"] == 2 * row["size_bytes"] == get("topics/t")["partitions"][0]["remote"]["bytes"]
            assert "NOT UPLOADED" in command("topic", "show", "t")[1]
            assert "REMOTE" not in command("topic", "show", "local")[1]
            assert get("cluster")["problems"] == []

            store.rename(tmp_path / "unmounted")
            write()
            wait_until(lambda: get("cluster")["problems"], interval_s=0.05)
        assert [each["code"] for each in get("cluster")["problems"]] == ["OTTLA-REMOTE-STORE"]
        code, text = command("doctor")
        assert (code, "n1 cannot use the remote store" in text) == (1, True)
        assert "n1 cannot use the remote store" in command("status")[1]


def test_check_refers_to_doctor_before_tiering_begins(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (store := tmp_path / "store").write_text("not a directory")
    with cluster(remote_storage_url=str(store)) as nodes:
        assert run(["remote", "check", "--servers", nodes.servers[0]]) == 3
        error = capsys.readouterr().err
        assert "has not begun" in error
        assert "ottla doctor" in error
