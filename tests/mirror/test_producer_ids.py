"""No cluster assigns a producer id that a producer of its original, or of its own lost past, may still have."""

import pytest

from ottla.broker.api.producer_ids import FIRST_IDS, ProducerIds
from ottla.client.administration.requests import ask
from ottla.protocol.produce import InitProducerIdRequest, InitProducerIdResponse

from ..simulation.crashing_storage import SeededRandomSource
from .sites import Site, Sites, two_sites


async def new_ids(site: Site) -> list[int]:
    """Return the ids of some new idempotent producers, and of a transactional one."""
    ids = [(await ask(site.client.cluster, InitProducerIdRequest(), InitProducerIdResponse)).producer_id for _ in "abc"]
    name = f"writer-{ids[0]}"
    async with site.client.transaction(name) as transaction:
        await transaction.send("t", b"")
    (own,) = (each for each in (await site.admin.list_transactions()).transactions if each.transactional_id == name)
    return [*ids, own.producer_id]


@pytest.mark.slow
def test_ids_differ_after_a_failover_and_after_a_rollback() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1)
        ids = await new_ids(s.a)
        s.mirror()
        await s.b.next_cut()
        s.a.kill()
        await s.b.failover()
        ids += await new_ids(s.b)
        (member,) = s.b.cluster.members.values()
        snapshot = member.storage.copy()
        for _ in range(2):
            s.b.kill()
            member.storage = snapshot.copy()
            await s.b.start()
            ids += await new_ids(s.b)
        assert len(set(ids)) == len(ids) == 16
        await s.a.start()

    two_sites(story)


def test_ids_are_above_those_of_earlier_releases_and_exact_in_javascript(seed: int) -> None:
    first = ProducerIds(SeededRandomSource(seed)).new()
    assert first - 1 in FIRST_IDS
    assert 2**32 * 1000 < FIRST_IDS[0] < FIRST_IDS[-1] + 10**14 < 2**53
