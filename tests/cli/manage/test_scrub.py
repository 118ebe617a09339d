"""`ottla topic scrub` prints a row for each replica, and succeeds only if all of them are sound."""

import json
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow


def test_a_sound_topic_a_damaged_one_and_a_missing_one(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(log_dirs=str(tmp_path)) as running, sync.connect(running) as client:
        client.admin.create_topic("orders", partitions=2)
        with client.producer() as producer:
            producer.send("orders", b"value" * 20, partition=1)
        command = ["topic", "scrub", "orders", "--servers", running.servers[0]]
        assert run(command) == 0
        assert "orders is sound: 2 replicas of 2 partitions." in capsys.readouterr().err

        [segment] = tmp_path.glob("**/orders-1/*.log")
        segment.write_bytes(segment.read_bytes().replace(b"value", b"other"))
        assert run([*command, "-o", "json"]) == 1
        out, err = capsys.readouterr()
        assert [(row["partition"], row["status"]) for row in json.loads(out)] == [(0, "sound"), (1, "damaged")]
        assert "Damaged: orders-1 on n1" in err

        assert run(["topic", "scrub", "nothing", *command[3:]]) != 0
