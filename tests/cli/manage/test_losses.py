"""Commands that delete records first name the cluster, the records and their readers, and then the way back."""

import re
import time

import pytest

from ottla.broker.trash import keeper
from ottla.client import OttlaError, sync
from ottla.client.testing import cluster
from tests.cli.terminal import ottla
from tests.helpers.polling import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def running():
    with cluster(offsets_topic_num_partitions=1) as found, sync.connect(found) as client:
        fill(client, "t")
        client.admin.set_offsets("slow", {("t", 0): 1})
        client.admin.set_offsets("done", "latest", topics="t")
        with client.queue("t", group="jobs") as queue:
            next(iter(queue)).retry()
        yield found


@pytest.fixture
def client(running, monkeypatch):
    monkeypatch.setenv("OTTLA_SERVERS", running.servers[0])
    with sync.connect(running) as connected:
        yield connected


def fill(client, name, config=None):
    """Each of two partitions gets three records of two days ago, and two new ones."""
    client.admin.create_topic(name, 2, config=config)
    times = [int((time.time() - days * 86_400) * 1000) for days in (2, 2, 2, 0, 0)]
    with client.producer() as producer:
        for number in range(2):
            producer.send_columns(name, [b"tea"] * 5, partition=number, timestamps_ms=times)


@pytest.mark.parametrize(
    ("line", "records", "way_back"),
    [
        ("topic rm t", 10, "ottla topic undelete t\n"),
        ("topic rm t --for-good", 10, "for good"),
        ("topic trim t --to 2", 4, "ottla topic undelete t --as t-old"),
        ("topic trim t --to 2 --for-good", 4, "for good"),
        ("topic set t retention.ms=1d", 6, "ottla topic set t retention.ms=\n"),
        ("topic set t retention.ms=1d file.delete.delay.ms=0", 6, "for good"),
        ("topic set t retention.bytes=1", 10, "--as t-old"),
        ("topic set t retention.groups=done", 10, "--as t-old"),
        ("topic set t cleanup.policy=compact", 10, "for good"),
        ("config set log.retention.ms=1d", 6, "ottla config unset log.retention.ms"),
        ("config set log.retention.ms=1d --node 1", 6, "--as t-old"),
        ("config set log.retention.ms=1d trash.retention.ms=0", 6, "for good"),
    ],
)
def test_the_question_names_what_is_lost(client, running, line, records, way_back):
    before = client.admin.topic_config("t")
    asked = ottla(line, "n", code=1).partition("[y/N]")[0]
    assert f"Cluster: {running.servers[0]} (id {client.admin.describe_cluster().cluster_id})" in asked
    assert f" {records} records of t would go" in asked
    assert f"Not yet read by: queue jobs ({records}), group slow ({records - 1})." in asked
    assert way_back in asked
    assert ("for good" in asked) != ("topic undelete" in asked)
    assert client.admin.topic_config("t") == before


def test_only_a_terminal_is_asked_and_only_about_a_loss(client):
    fill(client, "s", {"retention.ms": -1})
    assert "ottla topic set s retention.ms=-1" in ottla("topic set s retention.ms=30d")
    ottla("topic set s retention.ms=20d -y", "")
    assert "Up to 6 records" in ottla("topic set s retention.ms=1d --dry-run", "")
    assert "No record of s" in ottla("topic set s retention.ms=7d", "y")
    ottla("topic set s retention.ms=5d", "y")
    for harmless in ("retention.ms=8d", "retention.ms=", "segment.ms=1d", "retention.ms=1 'cleanup.policy= '"):
        assert "Warning" not in ottla(f"topic set s {harmless}", "")
    ottla("topic set s retention.ms=soon", "", code=1)


def test_a_protected_topic_is_refused_before_the_question(client):
    fill(client, "p", {"protected": True})
    for line in ("topic rm p", "topic trim p --to 1", "topic set p retention.ms=1", "config set log.retention.ms=1"):
        assert "is protected" in ottla(line, "", code=1)
    ottla("topic set p protected=false")
    ottla("topic rm p --for-good -y")


@pytest.mark.parametrize("failing", ["group_if_any", "list_offsets_of", "list_trash"])
def test_what_cannot_be_found_out_is_unknown(client, monkeypatch, failing):
    async def fail(*_, **__):
        raise OttlaError("no response")

    monkeypatch.setattr(f"ottla.client.administration.losses.{failing}", fail)
    asked = ottla("topic rm t", "n", code=1)
    assert "unknown" in asked
    assert not re.search("No group|No record|for good", asked)


@pytest.mark.parametrize(
    ("name", "delay_ms", "kept"),
    [
        ("plain", None, "24 hours"),
        ("brief", 600_000, "10 minutes"),
        ("zero", 0, None),
        ("a-repartition", None, "24 hours"),
        ("owned", None, None),
    ],
)
def test_the_printed_way_back_is_true(client, name, delay_ms, kept):
    owner = {"owner": "streams:a:repartition"} if name == "owned" else {}
    fill(client, name, {"retention.ms": -1} | owner | ({} if delay_ms is None else {"file.delete.delay.ms": delay_ms}))
    said = ottla(f"topic trim {name} --to 2 -y")
    assert (kept or "for good") in said
    assert bool(client.admin.list_trash(name)) == bool(kept)
    if owner:
        assert "repartition topic of streams:a." in ottla(f"topic show {name}")
        assert "of the Streams application a, which needs it" in ottla(f"topic rm {name}", "n", code=1)
        assert "of the Streams application a, which needs it" in ottla(f"topic rm {name} -y")
    if kept:
        assert "4 records" in ottla(re.search("To undo: ottla (.*)", said)[1])
        assert "leave the trash now" in ottla("config set trash.retention.ms=0", "n", code=1)
        assert "4 records" in ottla(f"topic set {name} file.delete.delay.ms=1", "n", code=1)
        assert "Cluster: " in ottla(f"topic purge {name}", "n", code=1)
        assert "6 records" in ottla(re.search("To undo: ottla (.*)", ottla(f"topic rm {name} -y"))[1])


def test_the_undo_of_a_seek_warns_of_records_that_were_deleted_since(client):
    fill(client, "sought")
    client.admin.set_offsets("seeker", {("sought", 0): 1, ("sought", 1): 3})
    ottla("group seek seeker --to end -y")
    assert "Warning" not in ottla("group seek seeker --undo --dry-run")
    ottla("topic trim sought --to 3 -y")
    asked = ottla("group seek seeker --undo", "n", code=1).partition("[y/N]")[0]
    assert "deleted in sought-0, so the group misses up to 2 records" in asked


@pytest.mark.parametrize(
    "line",
    [
        "topic rm t",
        "topic trim t --to 2",
        "topic set t retention.ms=1d",
        "config set log.retention.ms=1d trash.retention.ms=2d",
    ],
)
def test_the_printed_way_back_names_the_servers_of_the_command_line(client, running, line):
    option = f" --servers {running.servers[0]}"
    commands = re.findall(r"ottla [^&\n]*[^&\s]", ottla(line + option, "n", code=1))
    assert commands
    assert all(each.endswith(option) for each in commands), commands
    assert "--servers" not in ottla(line, "n", code=1)


def test_the_question_names_a_full_disk(client, monkeypatch):
    monkeypatch.setattr(keeper, "FULL_PERCENT", 0)
    assert "n1 is nearly full" in ottla("topic rm t", "n", code=1)


def test_commands_name_an_earlier_topic_in_the_trash(client, running, tmp_path):
    fill(client, "again")
    client.admin.delete_topic("again")
    (tmp_path / "setup.toml").write_text("[topics.again]")
    option = f"--servers {running.servers[0]}"
    assert f"ottla topic undelete again {option}" in ottla(f"apply {tmp_path}/setup.toml {option}")
    assert "ottla topic purge again" in ottla("topic rm again --for-good -y")


def test_apply_names_the_loss_on_a_terminal(client, tmp_path):
    for text, records in (("[topics]", 10), ('[topics.t]\nretention.ms = "1d"', 6)):
        (tmp_path / "setup.toml").write_text(text)
        assert f"queue jobs ({records})" in ottla(f"apply {tmp_path}/setup.toml --prune t", "", code=1)


def test_without_the_trash_only_uploaded_records_return(tmp_path, monkeypatch):
    with cluster(remote_storage_url=str(tmp_path)) as nodes, sync.connect(nodes.servers) as client:
        monkeypatch.setenv("OTTLA_SERVERS", nodes.servers[0])
        client.admin.create_topic("t", 1, config={"internal.segment.bytes": 100_000})
        client.admin.create_topic("local", 1, config={"remote.storage.enable": "false", "file.delete.delay.ms": 9999})
        with client.producer() as producer:
            for _ in range(2):
                producer.send("t", bytes(60_000))
                producer.flush()
        wait_until(
            lambda: getattr(client.admin.describe_topic("t").partitions[0].remote, "size_bytes", 0), interval_s=0.05
        )
        off = "topic set t remote.storage.enable=false remote.log.delete.on.disable=true"
        assert "leave the topic. The uploaded records (58.7 KiB)" in ottla(off, "n", code=1)
        assert "remote undelete" not in ottla("topic rm t", "n", code=1)
        ottla("config set trash.retention.ms=0")
        assert "The trash is off" in ottla("topic ls --deleted")
        assert "The uploaded records (58.7 KiB)" in ottla("topic rm t", "n", code=1)
        assert ottla("topic rm t -y").endswith("ottla remote undelete t\n")
        assert ottla("topic rm local -y").endswith("deleted for good from the disks.\n")
        option = f"--servers {nodes.servers[0]}"
        wait_until(lambda: f"ottla remote undelete TOPIC {option}" in ottla(f"remote deleted {option}"))
        assert f"ottla remote deleted {option}" in ottla(f"remote undelete none {option}", code=3)
