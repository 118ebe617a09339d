"""Full and periodic backups of a cluster with a remote store, and `ottla remote check`."""

import asyncio
import json
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import pytest

from ottla.backup.contents import FORMAT, BackupDamaged
from ottla.backup.create import BackupSelection, make_backup
from ottla.backup.in_store import own_location
from ottla.backup.locations import names_of, read_backup
from ottla.backup.nodes import Nodes
from ottla.backup.restore import RestoreSelection, restore
from ottla.backup.scheduled import KEPT, back_up_and_prune
from ottla.broker.remote.scheduled_backups import BackupFailed, BackupScheduler
from ottla.cli.output import Output
from ottla.cli.remote import check
from ottla.cli.remote.check import check_store, show_report
from ottla.client.client import connect
from ottla.client.errors import OttlaError
from ottla.common.command_errors import UsageProblem
from ottla.log.model import TopicIdPartition
from ottla.log.remote.part import PartName
from ottla.protocol.backups import DescribeLogsRequest, DescribeLogsResponse, ReadStoreRequest, StoreRead
from ottla.protocol.config_tables import FETCH_RATE

from .remote_store import StoreFaults
from .restoring import folder_of, parts_in, store_of, trim, write_transaction
from .tiered import Tiered, run_tiered
from .world import CLIENT, SimulatedCluster, simulate

pytestmark = pytest.mark.slow


class MemoryLocation:
    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}

    async def sizes(self, folder: str) -> dict[str, int | None]:
        return {name: len(data) for name, data in self.files.items() if name.startswith(folder)}

    async def read(self, name: str) -> bytes:
        if name not in self.files:
            raise BackupDamaged(f"{name} is missing.")
        return self.files[name]

    async def write(self, name: str, parts: Sequence[Any]) -> None:
        self.files[name] = b"".join(parts)

    async def remove(self, name: str) -> None:
        self.files.pop(name, None)

    async def sync(self) -> None: ...


def test_a_backup_to_another_place_has_every_record_and_whole_transactions() -> None:
    async def story(t: Tiered) -> None:
        await t.client.admin.create_topic("prices", partitions=1)
        for count in (9, 10, 11):
            await write_transaction(t, count, commits=count == 10)
            await t.write(35)
        await t.until_offloaded()
        t.store.faults = StoreFaults(delay_s=(0.5, 0.5))  # the footers take longer than any hold of commits
        location = MemoryLocation()
        async with t.client.transaction("other") as transaction:
            await transaction.send("t", b"open at the first backup")
            _, first, _ = await make_backup(t.client, location, BackupSelection("t"))
        t.store.heal()
        (log,) = first.topics[-1].logs
        assert (first.format, log.start, log.remote, len(log.uncommitted)) == (FORMAT, 0, None, 3)

        await write_transaction(t, 8, commits=False)
        await t.write(20)
        await t.until_offloaded()
        await asyncio.sleep(35)  # the caches are empty
        reads = t.store.requests["read"]
        _, second, _ = await make_backup(t.client, location, BackupSelection("t"))
        assert t.store.requests["read"] - reads < t.pointer.next_number, "only the new parts and their footers"

        nodes, key = Nodes(t.client), TopicIdPartition(t.image().topics["t"].topic_id, 0)
        await nodes.refresh()
        of_earlier_release, _ = await nodes.ask(nodes.leader(key), DescribeLogsRequest((key,)), DescribeLogsResponse)
        assert set(of_earlier_release.logs[0].uncommitted) == set(second.topics[-1].logs[0].uncommitted)

        expected = await t.read()
        await t.client.admin.delete_topic("t")
        await restore(t.client, location, RestoreSelection(pattern="t"))
        assert not t.pointer.origins
        assert await t.read() == expected

    run_tiered(story)


def test_the_quorums_leader_makes_a_backup_in_each_interval_and_counts_failures() -> None:
    async def story(t: Tiered) -> None:
        schedulers, made, problems = {}, [], []

        async def run_backup() -> str:
            if problems:
                raise BackupFailed(problems.pop())
            async with connect(t.cluster.servers) as client:
                made.append((t.cluster.loop.now, await back_up_and_prune(client, store_of(t))))
            return made[-1][1]

        for host, member in t.cluster.members.items():
            parts = member.node.components
            leads = lambda parts=parts: parts.quorum.is_leader  # noqa: E731
            schedulers[host] = BackupScheduler(
                parts.manager, parts.remote.store, 12, leads_quorum=leads, run_backup=run_backup
            )
            t.cluster.loop.spawn(member.process, schedulers[host].run())
        await t.write(20)
        await t.cluster.until(lambda: len(made) == 2, "two backups")
        leader = next(host for host, each in t.cluster.members.items() if each.node.components.quorum.is_leader)
        ages = {host: {name: value for name, _, value in each.gauges()} for host, each in schedulers.items()}
        assert {host for host, each in ages.items() if each["ottla_remote_backup_age_seconds"]} == {leader}
        await t.cluster.stop(leader)
        await t.write(5)
        await t.cluster.until(lambda: len(made) == 3, "a backup by the next leader")
        assert [round((b[0] - a[0]) / 12) for a, b in pairwise(made)] == [1, 1]
        problems.append("the disk is full")
        await t.cluster.until(lambda: len(made) == 4, "a backup after a failure")
        assert sum(each.failures for each in schedulers.values()) == 1

        location = await own_location(t.client, store_of(t))
        assert await names_of(location) == [name for _, name in made[-KEPT:]]
        needed = {file for _, name in made[-KEPT:] for file in (await read_backup(location, name))[1].files()}
        assert (await location.sizes("data/")).keys() == needed

    run_tiered(story)


async def findings(t: Tiered, *, is_deep: bool = False) -> list[tuple[str, str]]:
    return [(each.kind, each.object) for each in (await check_store(t.client, is_deep)).findings]


def test_a_check_names_missing_damaged_and_unused_objects(capsys: pytest.CaptureFixture[str]) -> None:
    async def story(t: Tiered) -> None:
        await t.write(1)
        await t.cluster.stop(t.leader())  # so that there is an earlier epoch
        t.cluster.start_all()
        await t.cluster.until(t.cluster.in_sync, "in sync")
        await t.write(150)
        await t.until_offloaded()
        await trim(t, 10)
        await t.until_store_is_exact()
        objects, folder, pointer = t.store.objects, f"{folder_of(t)}0/", t.pointer
        names = {PartName.parse(name).number: name for name in parts_in(objects, folder)}
        t.store.plan("read", "damage", names[31])
        t.store.plan("list", "fail")
        report = await check_store(t.client, True)
        assert (report.findings, report.parts, report.size_bytes) == ([], len(names), pointer.size_bytes)
        assert show_report(report, Output.table) == 0

        epoch = pointer.newest.leader_epoch
        unused = [PartName(0, 0, 1), PartName(8, 0, 1), PartName(pointer.next_number, epoch - 1, 1)]
        unused = [*(each.within(folder) for each in unused), folder + "notes.txt"]
        unused.append(PartName(0, 0, 1).within(f"{t.image().cluster_id}/{'X' * 22}/0/"))
        objects |= dict.fromkeys([*unused, PartName(pointer.next_number, epoch, 1).within(folder)], b"left")
        objects[names[7]] = objects[names[7]][:-1]
        objects[names[9]] = b"?" + objects[names[9]][1:]
        del objects[names[5]], objects[names[31]], objects[names[30]], objects[names[33]]
        expected = [("unused", name) for name in unused] + [("damaged", names[7])]
        expected += [("missing", name) for name in (names[5], f"{folder}{30:012}-*", names[31], names[33])]
        assert sorted(await findings(t)) == sorted(expected)
        assert sorted(await findings(t, is_deep=True)) == sorted([*expected, ("damaged", names[9])])
        capsys.readouterr()
        assert show_report(await check_store(t.client, False), Output.json) == 1
        shown = json.loads(capsys.readouterr().out)
        assert [shown[name] for name in ("missing", "damaged", "unused", "pending")] == [4, 1, 5, 1]
        assert next(each for each in shown["findings"] if each["object"] == names[5])["topic"] == "t"

        with pytest.raises(OttlaError, match="is not a part"):
            await Nodes(t.client).ask(1, ReadStoreRequest(f"other/data/{'0' * 64}", 0, 10), StoreRead)
        objects.clear()  # as in an empty mount point
        with pytest.raises(OttlaError, match="has no object store-id"):
            await findings(t)

    run_tiered(story)


def test_changes_during_a_check_are_no_findings(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(t: Tiered) -> None:
        run = check._Checker.run

        async def run_after_changes(checker: Any) -> None:
            await t.write(20)
            await trim(t, 30)
            await t.client.admin.create_topic("new", partitions=1, config={"internal.segment.bytes": 2_500})
            async with t.client.producer() as producer:
                for _ in range(5):
                    await producer.send("new", bytes(900))
            await t.cluster.until(lambda: parts_in(t.store.objects, folder_of(t, "new")), "uploaded")
            await run(checker)
            assert {each.kind for each in checker.report.findings} == {"missing", "unused"}

        await t.write(40)
        await t.until_offloaded()
        with monkeypatch.context() as patch:
            patch.setattr(check._Checker, "run", run_after_changes)
            assert await findings(t) == []
        await t.client.admin.delete_topic("t")
        report = await check_store(t.client, False)
        assert (report.findings, report.pending > 0) == ([], True)

    run_tiered(story)


def test_a_full_backup_of_a_tiered_topic_is_restored_into_a_cluster_without_a_store() -> None:
    location, written = MemoryLocation(), {}

    async def story(t: Tiered) -> None:
        await t.write(30)
        await t.until_offloaded()
        await make_backup(t.client, location, BackupSelection())
        written.update(t.written)

    async def as_client(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            with pytest.raises(UsageProblem, match="need a remote store"):
                await restore(client, location, RestoreSelection(is_latest=True))
            await restore(client, location, RestoreSelection())
            assert await Tiered(cluster, client).read() == written

    async def without_store(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        await cluster.loop.spawn(CLIENT, as_client(cluster))

    run_tiered(story, config={"remote.storage.enable": True})
    assert simulate(2, without_store, brokers=1).error is None


def test_a_deep_check_waits_for_a_low_download_rate() -> None:
    async def story(t: Tiered) -> None:
        await t.write(12)
        await t.until_offloaded()
        await t.client.admin.alter_broker_config(None, {FETCH_RATE: 3})
        await asyncio.sleep(1)
        report = await check_store(t.client, True)
        assert (report.parts, report.findings) == (t.pointer.next_number, [])
        nodes = [each.node.components.remote for each in t.cluster.members.values()]
        downloaded = [value for each in nodes for name, _, value in each.gauges() if name.endswith("downloaded_bytes")]
        assert sum(downloaded) >= report.size_bytes > 0

    run_tiered(story, replication=1)
