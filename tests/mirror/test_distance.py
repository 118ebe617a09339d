"""A mirror reads from its own rack, and moves much in each round trip."""

import asyncio

import pytest

from .distance import MB, mirrored_rate
from .sites import Sites, two_sites

pytestmark = pytest.mark.slow


def test_a_mirror_reads_from_its_rack_until_that_follower_fails() -> None:
    async def story(s: Sites) -> None:
        source = s.a.cluster
        for host, member in source.members.items():
            await source.stop(host)
            member.settings["rack"] = host
            await s.a.start()
        await s.a.admin.create_topic("orders", 1)
        leader = (await s.a.admin.describe_topic("orders")).partitions[0].state.leader
        near = next(host for host, each in source.members.items() if each.node.components.node_id != leader)
        await s.a.send("orders", bytes(MB))
        s.mirror(rack=near)
        await s.b.next_cut()
        await asyncio.sleep(3)  # the partition has been back at its leader
        await s.a.send("orders", bytes(MB))
        await s.b.next_cut()
        assert 2 * MB < source.bytes_carried(near, "mirror") <= source.bytes_carried(target="mirror") < 2.5 * MB
        source.kill(near)
        await s.a.send("orders", b"from the leader")
        await s.b.next_cut()
        assert await s.b.records("orders") == await s.a.records("orders")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ottla.mirror.copier.REPLICA_S", 2.0)
        two_sites(story, brokers=3)


@pytest.mark.nightly
def test_a_backlog_gets_larger_fetches(monkeypatch: pytest.MonkeyPatch) -> None:
    assert mirrored_rate(0.06, 70, flush="os") > 3 * 4 * MB / 0.064  # without the time for syncs
    rate = mirrored_rate(0.06, 70)
    monkeypatch.setattr("ottla.mirror.copier.BACKLOG_BYTES", 0)
    assert rate > 2.5 * mirrored_rate(0.06, 70)
