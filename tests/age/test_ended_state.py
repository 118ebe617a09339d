"""State that the churn of topics does not show: that of removed connectors, deleted positions, and sequences."""

import pytest

import ottla.client as ottla
from ottla.client.administration.requests import grow_copy
from ottla.client.testing import cluster
from ottla.connect.tasks.source.offset_store import OFFSETS, ClusterOffsetStore
from ottla.connect.workers import configs, statuses


def test_a_worker_keeps_nothing_of_a_removed_connector():
    desired, reported, properties = configs.Configs(), statuses.Statuses(), {"connector.class": "files-sink"}
    for records in (
        configs.created("copy", properties),
        {configs.SLOTS_KEY + "copy": {"slots": [0]}},
        configs.restarted("copy", include_tasks=True, only_failed=False),
        configs.restarted_task(("copy", 0)),
        configs.removed("copy", properties) | {configs.REMOVED + "copy": None},
    ):
        for key, value in records.items():
            desired.replay(key, value, desired.end)
    key, value = statuses.topic_record(("copy", 0), "orders", 0)
    reported.replay(key, value, 0)
    reported.replay(key, None, 1)
    assert vars(desired) | {"end": 0} == vars(configs.Configs())
    assert vars(reported) == vars(statuses.Statuses())


@pytest.fixture(scope="module")
def servers():
    with cluster() as running:
        yield running


@pytest.mark.slow
async def test_a_position_is_deleted_in_its_partition_after_the_offsets_topic_has_grown(servers):
    async with ottla.connect(servers) as client:
        await client.admin.create_topic(OFFSETS, partitions=1, config={"cleanup.policy": "compact"})
        store = ClusterOffsetStore(client, "drop")
        await store.positions()
        async with store.begin() as outputs:
            for unit in "abcdef":
                outputs.store(unit, unit)
            await outputs.drain()
        await grow_copy(client.cluster, OFFSETS, 3)
        for deleted, left in (("abc", "def"), ("de", "f")):
            async with store.begin() as outputs:
                for unit in deleted:
                    outputs.delete(unit)
                await outputs.drain()
            assert sorted((await store.positions()).values()) == list(left)
        async with client.consumer(OFFSETS) as consumer:
            assert {record.partition async for record in consumer.read_to_end()} == {0}


@pytest.mark.slow
async def test_a_producer_that_forgets_a_topic_does_not_repeat_its_sequence_numbers(servers):
    async with ottla.connect(servers) as client, client.producer() as producer:
        await producer.send("restored", b"first", partition=0)
        client.cluster._topics._delete("restored")  # as between a deletion and a restore with the same id
        producer._pruner.forget_deleted_topics()
        assert (await producer.send("restored", b"second", partition=0)).offset == 1
