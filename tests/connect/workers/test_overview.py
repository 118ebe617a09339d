"""Changes of a worker group's connectors, as other processes see them."""

import asyncio

from ottla.broker.coordinator.transaction.markers import MarkerSender
from ottla.client import connect
from ottla.client.consume import offsets
from ottla.client.testing import LocalCluster
from ottla.connect.workers.configs import TargetState, created
from ottla.connect.workers.groups import group_of
from ottla.connect.workers.overview import change, read_configs
from tests.helpers.polling import until


async def test_a_change_is_visible_to_other_clients_when_it_returns(ottla_cluster: LocalCluster, monkeypatch) -> None:
    async def write_late(*arguments):
        await until(lambda: changing.done() or len(lookups) > 10)
        if changing.done():
            await until(lambda: seen)
        return await write(*arguments)

    write, look_up, lookups, seen = MarkerSender._write, offsets._list_offsets, [], []
    monkeypatch.setattr(MarkerSender, "_write", write_late)
    monkeypatch.setattr(offsets, "_list_offsets", lambda *given, **more: lookups.append(1) or look_up(*given, **more))
    group, records = group_of("late"), created("logs", {"use": "files-source"}, TargetState.STOPPED)
    async with connect(ottla_cluster.servers) as other:
        await other.admin.create_topic(group.configs, partitions=1)
        changing = asyncio.create_task(change(",".join(ottla_cluster.servers), group, lambda _: records))
        await changing
        seen.append(list((await read_configs(other, group)).connectors))
    assert seen == [["logs"]]
