"""The origins of restored topics."""

import pytest

from ottla.backup import restored_ancestors
from ottla.client.cluster import origins
from ottla.protocol.config_tables import RESTORE_BACKUP
from ottla.protocol.mirrors import MIRROR_WRITER, TopicOrigin
from tests.client.time_limit import limited
from tests.connect.tasks.harness import client, name, send, servers
from tests.connect.tasks.restores import back_up, bring_back, id_of, origin, set_origin

pytestmark = pytest.mark.slow

__all__ = ["client", "name", "servers"]  # fixtures


@limited
async def test_the_fork_is_before_the_first_open_transaction(client, name, tmp_path):
    await client.admin.create_topic(name, partitions=2)
    async with client.producer() as producer:
        for partition in (0, 1):
            await producer.send(name, b"a", partition=partition)
    async with client.transaction(name) as transaction:
        await transaction.send(name, b"open", partition=0)
        await transaction.flush()
        await back_up(client, tmp_path, name)
    await bring_back(client, tmp_path, prefix="old.")
    found = await origin(client, f"old.{name}")
    assert (found.cluster_id, found.topic_id) == (client.cluster.latest.cluster_id, await id_of(client, name))
    assert (found.forks, found.ends, found.generation, found.is_planned) == ((1, 1), (2, 1), 1, False)
    assert await origin(client, name) is None


@limited
async def test_a_mirror_is_not_restored_and_its_topics_become_ordinary_ones(client, name, tmp_path, capsys):
    await send(client, name, b"a")
    await client.admin.create_topic("_mirror.standby", partitions=1)
    await set_origin(client, name, TopicOrigin("kafka", "theirs", generation=3), writers=("", "standby"))
    await back_up(client, tmp_path, f"{name}|_mirror.*")
    await bring_back(client, tmp_path, name, "_mirror.standby")
    assert "The state of mirrors is not restored: _mirror.standby" in capsys.readouterr().err
    topics = {topic.name: topic for topic in await client.admin.list_topics(current=True)}
    assert "_mirror.standby" not in topics
    assert MIRROR_WRITER not in topics[name].configs
    assert (await origin(client, name)).generation == 4


def test_large_restores_take_several_commands():
    large = TopicOrigin("c", "t", (0,) * (restored_ancestors.COMMAND_PARTITIONS // 2))
    assert [len(each) for each in restored_ancestors._commands(dict.fromkeys("abc", large))] == [2, 1]


def test_the_sdk_knows_the_config_of_a_restore():
    assert origins.RESTORE_BACKUP == RESTORE_BACKUP
