"""A new member says that it waits for one that was killed, and says nothing if all members run."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from ottla.client.client import Client, connect
from ottla.client.group import classic_membership, silent_members
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(group_consumer_session_timeout_ms=50_000, group_consumer_heartbeat_interval_ms=100) as running:
        yield running


@pytest.fixture
async def client(servers: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Client]:
    monkeypatch.setattr(silent_members, "SILENCE_S", 0.2)
    async with connect(servers) as connected:
        yield connected


@pytest.mark.parametrize(
    ("name", "partitions", "options", "said"),
    [
        ("one", 1, {}, "waits for 1 partition of "),
        ("three", 3, {}, "waits for 3 partitions of "),
        ("static", 1, {"instance_id": "a"}, "waits for 1 partition of a member with the same instance id, a."),
        ("classic", 1, {"protocol": "classic", "session_timeout_s": 50}, "waits for the other members to join again."),
    ],
)
async def test_a_successor_names_its_wait(
    client: Client,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    partitions: int,
    options: dict[str, Any],
    said: str,
) -> None:
    async def check_once_joining(*arguments: Any) -> None:
        """A classic member checks only once, and its request to join may take longer than the shortened SILENCE_S."""
        await until(lambda: client.admin.describe_group(name), accept=lambda group: group.state == "PreparingRebalance")
        await silent_members.warn_of_slow_join(*arguments)

    await client.admin.create_topic(name, partitions=partitions)
    async with client.consumer(name, group=name, **options) as killed:
        await until(lambda: len(killed.assignment) == partitions)
        await killed._membership.stop()  # no more heartbeats, and it does not leave
        monkeypatch.setattr(classic_membership, "warn_of_slow_join", check_once_joining)
        async with client.consumer(name, group=name, **options):
            (warning,) = await until(lambda: [each for each in caplog.records if "waits for" in each.message])
    assert warning.levelname == "WARNING"  # Python prints these without any setup of logging
    assert f"the group {name} {said}" in warning.message
    assert " 50 s after its last heartbeat" in warning.message


async def test_a_spare_member_says_nothing(
    client: Client, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def check_once_stable(*arguments: Any) -> None:
        await until(lambda: client.admin.describe_group("spare"), accept=lambda group: group.state == "Stable")
        await check(*arguments)
        checked.set()

    check, checked = silent_members.warn_of_silent_members, asyncio.Event()
    await client.admin.create_topic("spare", partitions=1)
    async with client.consumer("spare", group="spare") as owner:
        await until(lambda: owner.assignment)
        monkeypatch.setattr(silent_members, "warn_of_silent_members", check_once_stable)
        async with client.consumer("spare", group="spare"):
            await until(checked.is_set)
    assert "waits for" not in caplog.text
