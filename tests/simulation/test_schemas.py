"""The schema registry of whole clusters keeps its promises while its leader dies or is cut off."""

import asyncio
import json

import aiohttp
import pytest

from ottla.client.administration.schemas import ask_registry
from ottla.client.client import connect
from ottla.client.cluster.connection import Connection
from ottla.common.randomness import SystemRandomSource
from ottla.protocol.message import SCHEMA_TOPIC
from ottla.protocol.schemas import SchemasRequest

from .planted.schemas import SCHEMAS
from .schemas import run_seed, text_of
from .world import CLIENT, SimulatedCluster, simulate

pytestmark = pytest.mark.slow

NEWEST = SchemasRequest("GET", ("subjects", "orders-value", "versions", "latest"), {}, b"")


@pytest.mark.parametrize("seed", range(1))
def test_an_id_keeps_its_meaning_whatever_happens(seed):
    outcome = run_seed(seed, 10)
    again = f"python -m tests.simulation.schemas --seeds {seed} --time 10 --trace FILE"
    assert outcome.error is None, f"{outcome.error!r}\nagain: {again}\n{outcome.loop.trace.tail()}"


def test_an_id_that_comes_back_is_noticed():
    assert any("now means" in str(run_seed(seed, 5, "schema_id_comes_back").error) for seed in range(10))


def leader_as_seen_by(cluster, host):
    node = cluster.members[host].node
    leader = node.components.manager.image.topics[SCHEMA_TOPIC].partitions[0].leader
    return None if leader is None else f"b{leader}"


async def ask_a_deposed_leader(cluster: SimulatedCluster):
    """Return the answer of a leader that was cut off, after another one has registered a second version."""
    cluster.start_all()
    await cluster.until_ready()

    async def register(servers, name):
        async with connect(servers) as client:
            body = {"schema": text_of(name)}
            await ask_registry(client.cluster, "PUT", "config", body={"compatibility": "NONE"})
            await ask_registry(client.cluster, "POST", "subjects", "orders-value", "versions", body=body)

    async def ask():
        await register(cluster.servers, "First")
        host = leader_as_seen_by(cluster, "b1")
        async with aiohttp.ClientSession() as session:
            address, _, port = cluster.members[host].address.partition(":")
            old = await Connection.open(session, address, int(port), SystemRandomSource())
            cluster.isolate(host)
            others = [member for member in cluster.members.values() if member.host != host]
            while leader_as_seen_by(cluster, others[0].host) in (None, host):
                await asyncio.sleep(0.05)
            await register([member.address for member in others], "Second")
            assert leader_as_seen_by(cluster, host) == host, "it has not heard of the other one"
            response = (await old.request(NEWEST, timeout_s=20)).message
            await old.close()
            return response

    return await cluster.loop.spawn(CLIENT, ask())


def test_a_deposed_leader_shows_nothing_old():
    outcome = simulate(3, ask_a_deposed_leader)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
    assert outcome.result.status == 500, outcome.result


def test_a_leader_that_does_not_ask_the_quorum_shows_old_versions():
    with SCHEMAS["schemas_of_a_deposed_leader"].plant():
        outcome = simulate(3, ask_a_deposed_leader)
    assert json.loads(outcome.result.body)["version"] == 1, outcome.error
