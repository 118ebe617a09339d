"""Commands that see only a part of the cluster, or do only a part of their work, end with 1."""

import asyncio
import errno
import sys
from collections.abc import Iterator
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from ottla.cli.main import run
from ottla.cli.manage import partitions
from ottla.cli.records import consume
from ottla.client import ConsumerRecord, OttlaError, admin, connect
from ottla.client.administration import group_admin
from ottla.client.administration.queues import DeadLetterDescription
from ottla.client.testing import LocalCluster, cluster
from ottla.common.progress import Bar
from ottla.protocol.error_codes import ErrorCode
from tests.client.time_limit import limited

pytestmark = pytest.mark.slow


@limited
async def prepare(servers: LocalCluster) -> None:
    """Put the only replica of ``orders`` and of the transactions' state on node 3, and kill that."""
    async with connect(servers) as client:
        await client.admin.alter_broker_config(None, {"auto.balance": "off"})
        await client.admin.create_topic("orders", partitions=1, replication=1)
        await client.admin.create_topic("bills", partitions=1, replication=2)
        async with client.transaction("writer") as transaction:
            await transaction.send("orders", b"tea")
        await client.admin.set_offsets("billing", "earliest", topics="orders")
        moves = {("orders", 0): [3], ("__transaction_state", 0): [3], ("bills", 0): [1, 2]}
        partitions.report(await client.admin.move_partitions(moves))
        await partitions.until_moved(client, moves)
        await asyncio.to_thread(servers.kill, 3)
        while any(3 in state.isr for topic in await client.admin.list_topics() for state in topic.partitions):
            await asyncio.sleep(0.05)


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    transactions = {"transaction_state_log_num_partitions": 1, "transaction_state_log_replication_factor": 1}
    with cluster(3, offsets_topic_num_partitions=1, **transactions) as running:
        asyncio.run(prepare(running))
        yield running


@pytest.mark.parametrize(
    ("words", "missing"),
    [
        ("topic show orders", "orders-0"),
        ("topic show orders -o json", "orders-0"),
        ("group show billing", "orders-0"),
        ("txn ls", "__transaction_state-0"),
        ("txn ls --hanging", "orders-0"),
        ("txn show writer", "__transaction_state-0"),
        ("topic show bills", None),
        ("group ls", None),
        ("partition ls", None),
        ("status", None),
    ],
)
def test_what_a_leaderless_partition_has_is_named_as_missing(
    servers: LocalCluster,
    words: str,
    missing: str | None,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if missing:
        monkeypatch.setattr(admin, "OFFSETS_TIMEOUT_S", 0.2)
        monkeypatch.setattr(group_admin, "ENDS_TIMEOUT_S", 0.2)
    code = run([*words.split(), "--servers", ",".join(servers.servers[:2])])
    last = capsys.readouterr().err.strip().rpartition("\n")[2]
    assert code == bool(missing), last
    if missing:
        assert last.startswith("OTTLA-INCOMPLETE")
        assert missing in last


@limited
async def test_the_nodes_report_which_coordinators_are_missing(servers: LocalCluster) -> None:
    async with connect(servers.servers[:2]) as client:  # a user need not see the internal topics for this
        assert (await client.admin.list_transactions()).unanswered == {
            3: "there is no leader of __transaction_state-0."
        }
        assert (await client.admin.list_groups()).unanswered == {}


@limited
async def test_a_move_that_is_cancelled_is_not_done(servers: LocalCluster) -> None:
    async with connect(servers.servers[:2]) as client:
        moves = {("bills", 0): [1, 2, 3]}
        assert (await client.admin.move_partitions(moves)).changed == 1
        assert (await client.admin.move_partitions({("bills", 0): None})).changed == 1
        with pytest.raises(OttlaError, match="the move of bills-0 did not complete"):
            await partitions.until_moved(client, moves)


@limited
async def test_records_that_could_not_be_printed_fail_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    def write(data: bytes) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    printer = consume._Printer(bytes, None, Bar())
    printer.print(b"tea")
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", SimpleNamespace(buffer=SimpleNamespace(write=write)))
        await printer.flush_forever()
    assert printer.full.is_set()
    with pytest.raises(OSError, match="No space"):
        printer.flush()


@pytest.mark.parametrize(
    ("error", "code"),
    [("NONE", 0), ("INVALID_RECORD_STATE", 0), ("OFFSET_OUT_OF_RANGE", 1), ("GROUP_ID_NOT_FOUND", 1)],
)
def test_dead_jobs_that_are_not_given_back_fail_the_command(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch, error: str, code: int
) -> None:
    async def letters(*_: object, **__: object) -> list[DeadLetterDescription]:
        stored = [ConsumerRecord("dlq.bills", 0, offset, 0, None, None, ()) for offset in (0, 1)]
        return [DeadLetterDescription("bills", 0, each.offset, "", 1, each, 1) for each in stored]

    async def revive(*_: object) -> dict[tuple[int, int], ErrorCode]:
        return {(0, 0): ErrorCode.NONE, (0, 1): ErrorCode[error]}

    monkeypatch.setattr("ottla.client.dead_letters.QueueDeadJobs.read", letters)
    monkeypatch.setattr("ottla.client.dead_letters.revive_jobs", revive)
    for recording in ("_check_recording", "_record"):  # these dead letters are in no topic
        monkeypatch.setattr(f"ottla.client.dead_letters.QueueDeadJobs.{recording}", AsyncMock())
    assert run(["queue", "dead", "bills", "-g", "workers", "--retry", "-y", "--servers", servers.servers[0]]) == code


def test_a_mistyped_group_is_not_said_to_drop_its_jobs(
    servers: LocalCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["queue", "dead", "bills", "-g", "wrokers", "--servers", servers.servers[0]]) == 3
    assert "no workers of wrokers" in capsys.readouterr().err
