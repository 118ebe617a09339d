"""Readers get all records of any client's transaction or none, and its offsets are committed with them."""

from base64 import b64encode
from typing import Any

import pytest

from ottla.client import sync

from .records import TRIES, not_offered_is_a_skip
from .target import OurTarget, Target
from .worker import ClientFailed, Worker

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def transact(client: Worker, name: str, keep: str, topic: str, *values: bytes, commits: bool = True) -> None:
    encoded = [b64encode(value).decode() for value in values]
    client.do("transact", id=name, keep=keep, topic=topic, values=encoded, commits=commits)


def committed(client: Worker, topic: str, count: int) -> list[bytes | None]:
    """Return the first committed records, and one more if there is one."""
    found = client.consume(topic, count, isolation="read_committed")
    return [record.value for record in found]


@pytest.mark.every_client
@not_offered_is_a_skip
def test_readers_get_what_is_committed(client: Worker, target: Target) -> None:
    topic, name = target.topic(partitions=1), target.name("id")
    transact(client, name, name, topic, b"one", b"two")
    transact(client, name, name, topic, b"none", b"never", commits=False)
    transact(client, name, name, topic, b"three")
    assert committed(client, topic, 3) == [b"one", b"two", b"three"]


@pytest.mark.every_client
@not_offered_is_a_skip
def test_a_second_producer_fences_the_first(client: Worker, target: Target) -> None:
    topic, name = target.topic(partitions=1), target.name("id")
    transact(client, name, f"{name} first", topic, b"first")
    transact(client, name, f"{name} second", topic, b"second")
    with pytest.raises(ClientFailed):
        transact(client, name, f"{name} first", topic, b"too late")
    transact(client, name, f"{name} second", topic, b"third")
    assert committed(client, topic, 3) == [b"first", b"second", b"third"]


@pytest.mark.every_client
@not_offered_is_a_skip
def test_offsets_count_with_the_records(client: Worker, target: Target) -> None:
    source, copy, name = target.topic(partitions=1), target.topic(partitions=1), target.name("id")
    transact(client, name, name, source, b"one", b"two", b"three")
    asked: dict[str, Any] = {"id": f"{name} copy", "group": target.name("g"), "topic": source, "to": copy, "count": 3}
    assert client.do("copy", **asked, commits=False) == 3
    assert client.do("copy", **asked, commits=True) == 3
    transact(client, name, name, copy, b"last")
    assert committed(client, copy, 4) == [b"one", b"two", b"three", b"last"]


@pytest.mark.nightly
@not_offered_is_a_skip
def test_transactions_continue_when_their_coordinator_dies(client: Worker, target: Target) -> None:
    topic, name = target.topic(partitions=1), target.name("id")
    values = [b"%d" % number for number in range(6)]
    transact(client, name, name, topic, values[0])
    leader = coordinator(target, name)
    target.kill(leader)
    try:
        for value in values[1:]:
            transact(client, name, name, topic, value)
        assert committed(client, topic, len(values)) == values
    finally:
        target.bring_back(leader)


def coordinator(target: Target, name: str) -> int:
    """Return the node that coordinates the producers with this transactional id."""
    from ottla.broker.kafka.versions import ApiKey
    from tests.broker.kafka.kio_bytes import request_class
    from tests.broker.kafka.node import Raw

    find = request_class(ApiKey.FIND_COORDINATOR, 1)(key=name, key_type=1)
    for _ in range(TRIES):
        with Raw(target.servers.split(",")[0]) as connection:
            found = connection.ask(find)
        if not found.error_code:
            return int(found.node_id)
    raise AssertionError(f"{name} has no coordinator")


@not_offered_is_a_skip
def test_the_sdk_reads_what_a_client_commits(client: Worker, target: Target) -> None:
    if not isinstance(target, OurTarget):
        pytest.skip("the SDK speaks to Ottla")
    topic, name = target.topic(partitions=1), target.name("id")
    transact(client, name, name, topic, b"none", commits=False)
    transact(client, name, name, topic, b"one")
    with sync.connect(target.cluster.servers) as sdk, sdk.consumer(topic) as consumer:
        assert next(iter(consumer)).value == b"one"
