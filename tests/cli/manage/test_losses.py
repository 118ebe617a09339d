"""Commands that delete records say which, also those in the remote store."""

import pytest

from ottla.cli.main import run
from ottla.cli.manage.losses import setting_losses
from ottla.client import sync
from ottla.client.testing import cluster
from tests.helpers.polling import wait_until

pytestmark = pytest.mark.slow

BEFORE = {"cleanup.policy": "delete", "retention.ms": "1000", "retention.bytes": "-1"}


@pytest.mark.parametrize(
    ("changes", "warnings"),
    [
        ({"retention.ms": "999"}, 1),
        ({"retention.ms": None}, 1),
        ({"retention.bytes": "5"}, 1),
        ({"retention.ms": "1000"}, 0),
        ({"retention.ms": "-1"}, 0),
        ({"retention.ms": "1", "cleanup.policy": " "}, 0),
        ({"cleanup.policy": "delete,compact"}, 1),
    ],
)
def test_only_settings_that_delete_more_are_warned_of(changes, warnings):
    assert len(setting_losses(BEFORE, changes)) == warnings


def test_commands_name_what_they_delete(tmp_path, capsys, monkeypatch):
    def command(line):
        return run([*line.split(), "--servers", nodes.servers[0]]), capsys.readouterr().err

    asked = []
    monkeypatch.setattr("typer.confirm", lambda question, err: asked.append(question))
    with cluster(remote_storage_url=str(tmp_path)) as nodes, sync.connect(nodes.servers) as client:
        client.admin.create_topic("t", 1, config={"internal.segment.bytes": 100_000})
        client.admin.create_topic("local", 1, config={"remote.storage.enable": "false"})
        with client.producer() as producer:
            for _ in range(2):
                producer.send("t", bytes(60_000))
                producer.flush()
        wait_until(
            lambda: getattr(client.admin.describe_topic("t").partitions[0].remote, "size_bytes", 0), interval_s=0.05
        )
        assert "set retention.ms=604800000 again" in command("topic set t retention.ms=1d")[1]
        assert "Warning" not in command("topic set t retention.ms=2d")[1]
        assert "the lower log.retention.ms deletes" in command("config set log.retention.ms=1d")[1]
        off = "topic set t remote.storage.enable=false remote.log.delete.on.disable=true --dry-run"
        assert "leave the topic. The uploaded records (58.7 KiB)" in command(off)[1]
        assert (command("topic rm t")[0], len(asked)) == (1, 1)
        assert "2 records" in asked[0]
        assert "The uploaded records (58.7 KiB)" in asked[0]
        assert command("topic rm t -y")[1].endswith("ottla remote undelete t\n")
        assert command("topic rm local -y") == (0, "Removed local.\n")
