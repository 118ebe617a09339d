"""`ottla backup restore`: the content of the new cluster, and failures on the way."""

import asyncio
import json
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import ottla.client as ottla
from ottla.backup import restored_topics
from ottla.backup.log_copier import PART_BYTES
from ottla.backup.nodes import Nodes
from ottla.broker.config import load_settings
from ottla.cli.main import run
from ottla.client import sync
from ottla.client.test_cluster.node_thread import NodeThread
from ottla.client.testing import QUICK, LocalCluster, cluster
from ottla.log.model import TopicIdPartition
from ottla.protocol.backups import DescribeLogsRequest, DescribeLogsResponse
from ottla.protocol.error_codes import ErrorCode
from tests.client.time_limit import limited

from .backed_up import newest, topic_of

pytestmark = pytest.mark.slow

Row = dict[str, Any]
Shell = Callable[..., tuple[int, str, str]]


@pytest.fixture
def shell(capsys: pytest.CaptureFixture[str]) -> Shell:
    """Return a function that runs a command against a cluster."""

    def type_(servers: LocalCluster, words: str, **paths: Path) -> tuple[int, str, str]:
        capsys.readouterr()
        code = run([*(str(paths.get(word, word)) for word in words.split()), "--servers", ",".join(servers)])
        return code, *capsys.readouterr()

    return type_


def records(shell: Shell, servers: LocalCluster, topic: str) -> list[Row]:
    """Return all committed records, without the topic's name."""
    code, out, err = shell(servers, f"consume {topic} -o json")
    assert code == 0, err
    rows = [json.loads(line) for line in out.splitlines()]
    return sorted(
        ({name: value for name, value in row.items() if name != "topic"} for row in rows),
        key=lambda row: (row["partition"], row["offset"]),
    )


def ends(servers: LocalCluster, topic: str) -> list[tuple[int | None, int | None]]:
    with sync.connect(servers) as client:
        described = client.admin.describe_topic(topic, current=True)
    return [(each.start_offset, each.end_offset) for each in described.partitions]


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, LocalCluster]]:
    """Make a backup of a cluster, which continues to run."""
    directory = tmp_path_factory.mktemp("backup")
    with cluster(3) as servers, sync.connect(servers) as client:
        client.admin.create_topic("orders", partitions=3, config={"retention.ms": "-1"})
        client.admin.create_topic("bills", partitions=1)
        client.admin.create_topic("empty", partitions=1)
        with client.producer() as producer:
            for number in range(300):
                headers = {"n": b"%d" % number}
                producer.send_nowait("orders", b"v%d" % number, key=b"k", partition=number % 2, headers=headers)
                if number % 20 == 0:
                    producer.flush()  # so that there are several batches
            producer.flush()
            for number in range(10):
                producer.send("bills", b"%d" % number)
                producer.send("empty", b"%d" % number)
        client.admin.delete_records("orders", {0: 77})
        client.admin.delete_records("empty", {0: None})
        client.admin.set_offsets("billing", {("orders", 0): 80, ("orders", 1): 5, ("bills", 0): 10})
        assert run(["partition", "move", "orders", "-p", "2", "--to", "1,2,3", "--servers", ",".join(servers)]) == 0
        assert run(["backup", "create", str(directory), "--servers", ",".join(servers)]) == 0
        yield directory, servers


@pytest.mark.smoke
def test_records_offsets_and_groups_are_as_before(backup: tuple[Path, LocalCluster], shell: Shell) -> None:
    directory, old = backup
    with cluster(3) as new:
        code, _, err = shell(new, "backup restore DIR", DIR=directory)
        assert (code, "No longer pinned: orders-2. " in err) == (0, True)
        for topic in ("orders", "bills", "empty"):
            assert records(shell, new, topic) == records(shell, old, topic)
            assert ends(new, topic) == ends(old, topic)
        assert ends(new, "orders")[0] == (77, 150)
        assert ends(new, "empty") == [(10, 10)]
        with sync.connect(new) as client, sync.connect(old) as before:
            described = client.admin.describe_topic("orders")
            assert described.topic_id != before.admin.describe_topic("orders").topic_id
            assert described.configs == {"retention.ms": "-1"}
            assert client.admin.describe_cluster().cluster_id != before.admin.describe_cluster().cluster_id
            committed = {
                (each.topic, each.partition): each.committed
                for each in client.admin.describe_group("billing").partitions
            }
            assert {place: at for place, at in committed.items() if at is not None} == {
                ("orders", 0): 80,
                ("orders", 1): 5,
                ("bills", 0): 10,
            }
            with client.producer() as producer:
                assert producer.send("bills", b"new").offset == 10
        code, _, err = shell(new, "backup restore DIR", DIR=directory)
        assert (code, "OTTLA-TOPIC-ALREADY-EXISTS: there is a topic bills already" in err) == (1, True)


def test_beside_the_topics_that_there_are(backup: tuple[Path, LocalCluster], shell: Shell) -> None:
    directory, old = backup
    assert shell(old, "backup restore DIR --topic orders|empty --as old. -c retention.ms=7d", DIR=directory)[0] == 0
    try:
        assert records(shell, old, "old.orders") == records(shell, old, "orders")
        with sync.connect(old) as client:
            assert client.admin.describe_topic("old.orders").configs == {"retention.ms": "604800000"}
            names = {topic.name for topic in client.admin.list_topics()}
            assert names >= {"old.orders", "old.empty"}
            assert "old.bills" not in names
            found = {each.topic for each in client.admin.describe_group("old.billing").partitions}
            assert found == {"old.orders"}
            assert "old.orders" not in {each.topic for each in client.admin.describe_group("billing").partitions}
    finally:
        with sync.connect(old) as client:
            for name in ("old.orders", "old.empty"):
                client.admin.delete_topic(name)
            client.admin.delete_group("old.billing")
    assert shell(old, "backup restore DIR --topic none --as old.", DIR=directory)[0] == 3
    assert shell(old, "backup restore DIR --topic (", DIR=directory)[0] == 2
    assert shell(old, "backup restore DIR --backup none", DIR=directory)[0] == 3


class Stopped(Exception):
    """Somebody has pressed Ctrl-C."""


def test_an_interrupted_restore_continues(
    backup: tuple[Path, LocalCluster], shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The restore is stopped after each of its steps, one after the other."""
    directory, old = backup
    monkeypatch.setattr(restored_topics, "CHUNK_BYTES", 1_000)
    expected = records(shell, old, "orders")
    steps = 0
    with cluster(1) as new:
        stop_after = 0

        def stopping(call: Callable[..., Any]) -> Callable[..., Any]:
            async def step(*arguments: Any, **named: Any) -> Any:
                nonlocal steps
                result = await call(*arguments, **named)
                steps += 1
                if steps == stop_after:
                    raise Stopped
                return result

            return step

        from ottla.client.admin import Admin

        monkeypatch.setattr(restored_topics.LogRestorer, "_append", stopping(restored_topics.LogRestorer._append))
        for name in ("create_topic", "alter_topic_config"):
            monkeypatch.setattr(Admin, name, stopping(getattr(Admin, name)))
        attempts = 0
        while True:
            attempts += 1
            steps, stop_after = 0, attempts
            try:
                code, _, err = shell(new, "backup restore DIR --topic orders|bills", DIR=directory)
            except Stopped:
                continue
            break
        assert attempts > 4
        assert code == 0 or "there is a topic bills already" in err, "it was stopped after its last step"
        assert records(shell, new, "orders") == expected
        assert ends(new, "orders") == ends(old, "orders")
        with sync.connect(new) as client:
            assert client.admin.describe_topic("orders").configs == {"retention.ms": "-1"}
            assert client.admin.describe_topic("bills").configs == {}


def test_a_finished_restore_is_finished_once(
    backup: tuple[Path, LocalCluster], shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A topic that accepts records again has all those of the backup, and none of them is written again."""
    directory, _ = backup
    finish = restored_topics.finish_topics
    with cluster(1) as new:

        async def half(client: ottla.Client, name: str, topics: Any) -> None:
            await client.admin.alter_topic_config("bills", {"restore.backup": f"restored:{name}"})
            async with client.producer() as producer:
                await producer.send("bills", b"new")
            raise Stopped

        monkeypatch.setattr("ottla.backup.restore.finish_topics", half)
        with pytest.raises(Stopped):
            shell(new, "backup restore DIR", DIR=directory)
        monkeypatch.setattr("ottla.backup.restore.finish_topics", finish)
        assert shell(new, "backup restore DIR", DIR=directory)[0] == 0
        assert [row["value"] for row in records(shell, new, "bills")][-2:] == ["9", "new"]
        with sync.connect(new) as client:
            assert all("restore.backup" not in topic.configs for topic in client.admin.list_topics())


@limited
async def test_a_topic_takes_no_records_before_all_its_replicas_are_whole(
    backup: tuple[Path, LocalCluster], shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory, _ = backup
    described = asyncio.Event()
    behind = Nodes.behind

    async def noted(nodes: Nodes, places: Any) -> dict[TopicIdPartition, list[int]]:
        found = await behind(nodes, places)
        if any(found.values()):
            loop.call_soon_threadsafe(described.set)
        return found

    monkeypatch.setattr(Nodes, "behind", noted)
    loop = asyncio.get_running_loop()
    async with cluster(3) as new, ottla.connect(new) as client:
        new.kill(3)
        restoring = asyncio.create_task(
            asyncio.to_thread(run, ["backup", "restore", str(directory), "--servers", ",".join(new.servers[:2])])
        )
        await described.wait()
        async with client.producer(delivery_timeout_s=0.5, request_timeout_s=0.3) as producer:
            with pytest.raises(ottla.OttlaError):
                await producer.send("bills", b"too early")
        assert not restoring.done()
        await asyncio.to_thread(new.start, 3)
        assert await restoring == 0
        async with client.producer() as producer:
            assert (await producer.send("bills", b"new")).offset == 10


def damage(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[70] ^= 1
    path.write_bytes(content)


def replace_by_link(path: Path) -> None:
    """Replace a file by a link. The content is right, but somebody else may change it."""
    path.rename(path.with_suffix(".moved"))
    path.symlink_to(path.with_suffix(".moved"))


@pytest.mark.parametrize(
    ("spoil", "said"),
    [
        (Path.unlink, "is missing, so nothing was restored"),
        (lambda path: path.write_bytes(b"short"), "is damaged, so nothing was restored"),
        (damage, "is damaged: its content does not match its checksum"),
        (replace_by_link, "is damaged, so nothing was restored"),
    ],
)
def test_a_damaged_backup_is_refused_by_name(
    backup: tuple[Path, LocalCluster], shell: Shell, spoil: Callable[[Path], Any], said: str
) -> None:
    directory, _ = backup
    part = directory / topic_of(newest(directory), "bills").logs[0].parts[0].name
    good = part.read_bytes()
    with cluster(1) as new:
        try:
            spoil(part)
            code, _, err = shell(new, "backup restore DIR", DIR=directory)
            assert (code, f"OTTLA-BACKUP-DAMAGED: {part} {said}" in err) == (1, True), err
            assert "--backup NAME" in err
            assert ("ottla topic rm: bills empty orders" in err) == (spoil is damage)
        finally:
            part.unlink(missing_ok=True)
            part.write_bytes(good)
        assert shell(new, "backup restore DIR", DIR=directory)[0] == 0, "with the right file it goes on"
        assert len(records(shell, new, "bills")) == 10


def test_a_part_fits_into_memory() -> None:
    """Each log that is copied or restored has one part in memory."""
    assert PART_BYTES <= 64 << 20


def test_old_nodes_and_clients_are_refused(backup: tuple[Path, LocalCluster], shell: Shell, tmp_path: Path) -> None:
    """The new cluster has an id of its own, and so have its topics."""
    directory, old = backup
    with sync.connect(old) as client:
        former = client.admin.describe_topic("orders").topic_id
    with cluster(1) as stopped:
        shutil.copytree(stopped._directory / "n1", tmp_path / "n1")  # type: ignore[operator]
    with cluster(1) as new:
        assert shell(new, "backup restore DIR", DIR=directory)[0] == 0
        settings = {
            **QUICK,
            "data": str(tmp_path / "n1"),
            "http": "127.0.0.1:0",
            "kafka": "off",
            "join": new.servers[0],
        }
        node = NodeThread(1, load_settings(settings), set())
        node.begin()
        with pytest.raises(ottla.OttlaError) as refused:
            node.until_ready()
        assert refused.value.code == "OTTLA-JOIN-MISMATCH"

        async def ask() -> ErrorCode:
            async with ottla.connect(new) as client:
                nodes = Nodes(client)
                response, _ = await nodes.ask(nodes.all[0], DescribeLogsRequest(((former, 0),)), DescribeLogsResponse)
                return response.logs[0].error

        assert asyncio.run(ask()) is ErrorCode.UNKNOWN_TOPIC_ID


def test_a_restore_reports_what_differs_in_the_new_cluster(shell: Shell, tmp_path: Path) -> None:
    """It has fewer machines than replicas although it has two nodes, and it is open."""
    secret = tmp_path / "cluster.key"
    secret.write_text("0123456789abcdef0123456789abcdef")
    secret.chmod(0o600)
    with cluster(3, secret_file=str(secret)) as old, sync.connect(old) as client:
        client.admin.create_topic("orders", partitions=1)
        client.admin.add_user("admin", "a-long-password", is_super=True)
        client.admin.grant("billing", "consume", "orders")
        client.admin.set_security_mode("on")
        assert shell(old, "backup create DIR --secret-file KEY", DIR=tmp_path / "copies", KEY=secret)[0] == 0
    with cluster(2, machine="one") as new, sync.connect(new) as client:
        client.admin.add_user("admin", "another-password")
        code, _, err = shell(new, "backup restore DIR --insecure", DIR=tmp_path / "copies")
        assert code == 0, err
        assert "The replication factor of orders is now 1" in err
        assert "Not restored, and left as it is" in err
        assert "The cluster is open" in shell(new, "doctor")[1]
