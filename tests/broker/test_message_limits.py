"""A value that a message cannot carry is refused with its name, and no accepted setting stops replication."""

import pytest

import ottla.client as ottla
from ottla.broker.config import load_settings
from ottla.broker.network import sdk_connection
from ottla.client.cluster.connection import ConnectionLost
from ottla.client.errors import RequestFailed
from ottla.client.testing import cluster
from ottla.common.errors import ConfigError
from ottla.protocol.metadata import MetadataRequest
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

JOIN = "127.0.0.1:7080,127.0.0.1:7081,127.0.0.1:7082"


@pytest.mark.parametrize(
    ("name", "largest", "beyond"),
    [("replica.fetch.max.bytes", 2**31 - 1, 2**31), ("rack", "r" * 255, "r" * 256)],
    ids=["bytes", "rack"],
)
def test_a_setting_that_other_nodes_could_not_read_is_refused(name: str, largest: object, beyond: object) -> None:
    load_settings({"join": JOIN, name: largest})
    with pytest.raises(ConfigError, match=f"^{name} "):
        load_settings({"join": JOIN, name: beyond})


def test_a_single_node_keeps_its_large_fetch_size_and_sends_what_fits() -> None:
    assert load_settings({"replica.fetch.max.bytes": "2GiB"}).replica_fetch_bytes == 2**31 - 1


async def test_a_follower_reads_a_backlog_that_is_larger_than_frame_bytes_max() -> None:
    async with cluster(3, frame_bytes_max=200_000) as servers, ottla.connect(servers) as client:
        await client.admin.create_topic("backlog", 6, 3, {"min.insync.replicas": 1})

        async def isr_sizes() -> set[int]:
            return {len(each.state.isr) for each in (await client.admin.describe_topic("backlog")).partitions}

        servers.kill(3)
        await until(isr_sizes, accept=lambda sizes: sizes == {2})
        async with client.producer() as producer:
            for number in range(60):
                await producer.send("backlog", bytes(100_000), partition=number % 6)
        servers.start(3)
        await until(isr_sizes, accept=lambda sizes: sizes == {3})


async def test_a_request_or_response_above_the_size_of_a_frame_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(frame_bytes_max=2_000) as servers, ottla.connect(servers) as client:
        await client.admin.create_topic("wide", 30)
        monkeypatch.setattr(sdk_connection, "RESPONSE_FRAME_BYTES_MAX", 300)
        with pytest.raises(RequestFailed, match=r"the response has \d+ bytes, and clients read at most 300"):
            await client.admin.list_topics()
        connection = await client.cluster.connection(next(iter(client.cluster.brokers)), "main")
        with pytest.raises(ConnectionLost, match=r"larger than its setting frame\.bytes\.max"):
            await connection.request(MetadataRequest(("t" * 200,) * 20), timeout_s=60)


async def test_an_argument_that_a_request_cannot_carry_is_named() -> None:
    async with cluster() as servers, ottla.connect(servers) as client:
        with pytest.raises(ottla.ConfigError, match=r"more than 64 bits: CreateTopicRequest\(name='t', partitions="):
            await client.admin.create_topic("t", 2**70)
        with pytest.raises(RequestFailed, match=r"length <= 64 .*\(the field changes of alter_configs\)"):
            await client.admin.alter_topic_config("t", {f"key{number}": 1 for number in range(65)})
