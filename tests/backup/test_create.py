"""`ottla backup create` on a running cluster."""

import asyncio
import stat
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

import ottla.client as ottla
from ottla.backup.contents import DATA, image_in
from ottla.backup.create import BackupSelection, Interrupted, make_backup
from ottla.backup.locations import DirectoryLocation, names_of
from ottla.cli.main import run
from ottla.client.testing import LocalCluster, cluster
from ottla.client.version import VERSION
from tests.client.time_limit import limited

from .backed_up import bytes_of, committed, newest, topic_of

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Any:
    with cluster(3) as running:
        yield running


@pytest.fixture
async def client(servers: LocalCluster) -> AsyncIterator[ottla.Client]:
    async with ottla.connect(servers) as connected:
        yield connected
        for topic in await connected.admin.list_topics():
            if not topic.name.startswith("__"):
                await connected.admin.delete_topic(topic.name)


def files(directory: Path) -> set[str]:
    return {str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file()}


@limited
async def test_the_next_backup_has_only_new_files(client: ottla.Client, tmp_path: Path) -> None:
    await client.admin.create_topic("orders", partitions=2, config={"retention.ms": 7})
    place = DirectoryLocation(tmp_path)
    async with client.producer() as producer:
        for number in range(2):
            await producer.send("orders", b"%d" % number, partition=number)
        await make_backup(client, place, BackupSelection())
        before = files(tmp_path)
        await producer.send("orders", b"2", partition=1)
    name, made, _ = await make_backup(client, place, BackupSelection())
    logs = topic_of(made, "orders").logs
    new = files(tmp_path) - before
    assert new == {f"backups/{name}.json", *(part.name for part in logs[1].parts)}, "the metadata is as it was"
    assert (await make_backup(client, place, BackupSelection()))[2] == 0
    values = [[record.value for record in await asyncio.to_thread(committed, tmp_path, log)] for log in logs]
    assert values == [[b"0"], [b"1", b"2"]]
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.rglob("*")} == {0o600, 0o700}
    image = image_in((tmp_path / made.metadata.name).read_bytes(), made.cluster_id)
    assert image.topics["orders"].configs == {"retention.ms": "7"}


@limited
async def test_only_some_topics_or_only_metadata(client: ottla.Client, tmp_path: Path) -> None:
    for name in ("orders", "orders.old", "bills"):
        await client.admin.create_topic(name)
    _, some, _ = await make_backup(client, DirectoryLocation(tmp_path), BackupSelection("orders.*"))
    assert {"orders", "orders.old"} == {topic.name for topic in some.topics if not topic.name.startswith("__")}
    _, nothing, _ = await make_backup(client, DirectoryLocation(tmp_path), BackupSelection(has_records=False))
    assert (nothing.topics, nothing.has_records) == ((), False)


def test_what_is_strange_damaged_or_missing_is_named(
    servers: LocalCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with_topics = ["backup", "create", str(tmp_path), "--servers", ",".join(servers)]
    with ottla_sync(servers) as client:
        client.admin.create_topic("orders", partitions=3)
        with client.producer() as producer:
            for number in range(3):
                producer.send("orders", b"%d" % number, partition=number)
        assert run(with_topics) == 0
        client.admin.delete_topic("orders")
    verify = ["backup", "verify", str(tmp_path)]
    assert run(verify) == 0
    made = newest(tmp_path)
    damaged, short, missing = (log.parts[0].name for log in topic_of(made, "orders").logs)
    content = bytearray((tmp_path / damaged).read_bytes())
    content[20] ^= 1
    (tmp_path / damaged).write_bytes(content)
    (tmp_path / short).write_bytes(content[:-1])
    (tmp_path / missing).unlink()
    (tmp_path / "data" / "notes.txt").write_text("hello")
    (tmp_path / "data" / ("0" * 64)).symlink_to("/dev/zero")
    (tmp_path / "backups" / "old.json").write_text("{}")
    capsys.readouterr()
    assert run(verify) == 1
    output = capsys.readouterr().out.splitlines()
    expected = [
        f"{damaged} is damaged: its content does not match its checksum",
        f"{short} is damaged: it has {len(content) - 1} bytes instead of {len(content)}",
        f"{missing} is missing",
        "data/notes.txt is not a file of a backup",
        f"data/{'0' * 64} is not a file of a backup",
        "backups/old.json is not a file of a backup",
    ]
    assert sorted(output) == sorted(f"{tmp_path}/{each}." for each in expected)


def test_a_file_that_verify_found_damaged_is_stored_again(servers: LocalCluster, tmp_path: Path, capsys) -> None:
    create = ["backup", "create", str(tmp_path), "--servers", ",".join(servers)]
    verify = ["backup", "verify", str(tmp_path)]
    with ottla_sync(servers) as client, client.producer() as producer:
        client.admin.create_topic("orders", partitions=1)
        producer.send("orders", b"tea")
        assert run(create) == 0
        for file in newest(tmp_path).files().values():
            (tmp_path / file.name).write_bytes(bytes(file.size))
        assert run(verify) == 1
        assert "Create a new backup" in capsys.readouterr().err
        assert run(create) == 0
        client.admin.delete_topic("orders")
    assert not list(tmp_path.glob("damaged/*"))
    assert run([*verify, "--backup", capsys.readouterr().out.strip()]) == 0


def test_a_missing_directory_is_not_found(tmp_path: Path) -> None:
    assert [run(["backup", verb, str(tmp_path / "none")]) for verb in ("ls", "verify")] == [3, 3]
    assert run(["backup", "ls", str(tmp_path)]) == 0


def test_a_damaged_manifest_is_no_backup(
    servers: LocalCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["backup", "create", str(tmp_path), "--metadata", "--servers", ",".join(servers)]) == 0
    name = capsys.readouterr().out.strip()
    manifest = tmp_path / "backups" / f"{name}.json"
    manifest.write_text(manifest.read_text().replace(VERSION, "0.0.9"))
    assert run(["backup", "verify", str(tmp_path), "--backup", name]) == 1
    assert "its content does not match its checksum" in capsys.readouterr().out
    assert run(["backup", "ls", str(tmp_path)]) == 1
    assert "does not match" in capsys.readouterr().out


def ottla_sync(servers: LocalCluster) -> Any:
    from ottla.client import sync

    return sync.connect(servers)


def test_bytes_are_those_of_the_nodes(servers: LocalCluster, tmp_path: Path) -> None:
    """Batches are neither decoded nor built again."""
    with ottla_sync(servers) as client:
        client.admin.create_topic("packed", partitions=1)
        with client.producer(compression="zstd") as producer:
            for number in range(100):
                producer.send_nowait("packed", b"%d" % number)
        assert run(["backup", "create", str(tmp_path), "--servers", ",".join(servers)]) == 0
        client.admin.delete_topic("packed")
    (log,) = topic_of(newest(tmp_path), "packed").logs
    assert len(bytes_of(tmp_path, log)) < 2_000
    assert [record.value for record in committed(tmp_path, log)] == [b"%d" % number for number in range(100)]


def test_old_backups_are_removed_with_the_files_that_only_they_have(
    servers: LocalCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    create = ["backup", "create", str(tmp_path), "--servers", ",".join(servers)]
    names = []
    with ottla_sync(servers) as client, client.producer() as producer:
        client.admin.create_topic("orders", partitions=1)
        for number in range(3):
            producer.send("orders", b"%d" % number * 100 ** (2 - number))  # so that later parts are short
            assert run(create) == 0
            names.append(capsys.readouterr().out.strip())
        client.admin.delete_topic("orders")
    rm = ["backup", "rm", str(tmp_path)]
    before = files(tmp_path)
    assert run([*rm, "--keep", "1", "--dry-run"]) == 0
    assert f"Would remove {names[0]}, {names[1]}." in capsys.readouterr().err
    assert files(tmp_path) == before
    assert run([*rm, names[1], "-y"]) == 0
    assert run([*rm, "--keep", "1", "-y"]) == 0
    assert run(["backup", "verify", str(tmp_path)]) == 0
    made = newest(tmp_path)
    assert files(tmp_path) == {f"backups/{names[2]}.json", *made.files()}
    assert [run([*rm, *words]) for words in ([], [names[0]], [names[2], "--keep", "1"], ["--keep", "5"])] == [
        2,
        3,
        2,
        0,
    ]
    (tmp_path / "backups" / f"{names[2]}.json").write_text("{}")
    assert run([*create, "--metadata"]) == 0
    name = capsys.readouterr().out.strip()
    assert run([*rm, name, "-y"]) == 1, "nobody knows what the damaged one needs"
    assert run([*rm, names[2], "-y"]) == 0


def test_a_partition_without_a_leader_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with cluster(3) as running, ottla_sync(running) as client:
        client.admin.create_topic("orders", partitions=1)
        client.admin.create_topic("lonely", partitions=3, replication=1)
        running.kill(2)
        create = ["backup", "create", str(tmp_path), "--servers", ",".join(running)]
        assert run([*create, "--topic", "orders"]) == 0  # it waits for the new leader of orders
        monkeypatch.setattr("ottla.backup.nodes.LEADER_TIMEOUT_S", 0.1)
        monkeypatch.setattr("ottla.backup.nodes.LEADER_REPORT_S", 0)
        assert run(create) == 1
        errors = capsys.readouterr().err
        assert "Waiting up to 0 s, because " in errors
        assert "OTTLA-LEADER-NOT-AVAILABLE: these partitions have no leader: lonely-" in errors


@limited
async def test_a_backup_whose_files_are_removed_meanwhile_is_no_success(client, tmp_path):
    class Pruned(DirectoryLocation):
        async def sync(self):
            for name in await self.sizes(DATA):
                await self.remove(name)

    with pytest.raises(Interrupted):
        await make_backup(client, Pruned(tmp_path), BackupSelection(has_records=False))
    assert await names_of(DirectoryLocation(tmp_path)) == []
