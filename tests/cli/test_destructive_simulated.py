"""What the options of destructive commands do where nodes fail, or a mirror or a remote store takes part."""

import asyncio
from functools import partial

import pytest
from msgspec.structs import replace

from ottla.backup.in_store import diverged_topics
from ottla.backup.pending_deletions import pending_deletions
from ottla.broker.remote import deletions
from ottla.client import connect
from ottla.client.reports.mirrors import read_state
from ottla.mirror.destination import Destination, StateStore
from tests.helpers.polling import until
from tests.mirror.sites import SMALL, two_sites
from tests.simulation import tiered
from tests.simulation.restoring import folder_of, parts_in
from tests.simulation.signals import check
from tests.simulation.world import CLIENT, SECRET, simulate

from .destructive_shell import SimulatedShell

pytestmark = pytest.mark.slow


# --- partitions, nodes and the quorum ---------------------------------------------------------------------------------


def on_cluster(story, **options):
    async def as_client(cluster):
        async with asyncio.timeout(300), connect(cluster.servers) as client:
            await client.admin.alter_broker_config(None, {"auto.balance": "off"})
            await story(cluster, client, SimulatedShell(cluster.servers))

    async def whole(cluster):
        cluster.start_all()
        await cluster.until_ready()
        await cluster.loop.spawn(CLIENT, as_client(cluster))

    check(whole, settings=SMALL | {"auto_leader_rebalance_enable": False}, **options)


async def of_partitions(client, field):
    return [getattr(each, field) for each in (await client.cluster.current_topic("t")).partitions]


async def place(client, *replicas):
    """Create the topic t with two partitions on these nodes."""
    await client.admin.create_topic("t", partitions=2, replication=len(replicas), config={"min.insync.replicas": 1})
    await client.admin.move_partitions({("t", number): replicas for number in range(2)}, pin=False)
    await until(lambda: of_partitions(client, "replicas"), accept=lambda found: found == [replicas] * 2)


def test_an_unclean_election_gives_only_its_partition_to_its_node():
    async def story(cluster, client, ottla):
        leaders = partial(of_partitions, client, "leader")
        await place(client, 2, 3, 4)
        for host in ("b3", "b4"):
            cluster.kill(host)
        await until(lambda: of_partitions(client, "isr"), accept=lambda found: found == [(2,)] * 2, interval_s=0.5)
        cluster.kill("b2")
        await until(leaders, accept=lambda found: found == [None] * 2, interval_s=0.5)
        for host in ("b3", "b4"):
            cluster.start(host)
        await cluster.until(lambda: cluster.members["b3"].ready and cluster.members["b4"].ready, "ready")
        await ottla("partition elect t -p 1 -y", code=1)
        assert await ottla.destroy("partition elect t -p 1 --unclean --to 4", leaders) == [None, 4]
        assert await ottla.destroy("partition elect t --unclean --to 3", leaders) == [3, 4]

    on_cluster(story, brokers=7)  # four voters remain


def test_replace_and_decommission_move_the_replicas_and_watch_until_they_have_arrived():
    async def story(cluster, client, ottla):
        async def state():
            nodes = (await client.admin.describe_cluster()).nodes
            return await of_partitions(client, "replicas"), [each.endpoint.drained for each in nodes]

        await place(client, 1)
        assert await ottla.destroy("node replace 1 --by 3 --watch", state) == ([(3,), (3,)], [True, False, False])
        assert await ottla.destroy("node decommission 3 --watch", state) == ([(2,), (2,)], [True, False, True])

    on_cluster(story)


def test_the_quorum_is_recovered_from_the_chosen_node_of_the_named_cluster():
    async def story(cluster, client, ottla):
        cluster_id = (await client.admin.describe_cluster()).cluster_id
        for host in ("b1", "b2", "b3"):
            cluster.kill(host)
        await asyncio.sleep(10)
        before = await ottla.json("quorum recover")
        await ottla("quorum recover --from 5", code=1)
        await ottla("quorum recover --from 5 --cluster-id another", code=1)
        assert await ottla.json("quorum recover") == before
        await ottla(f"quorum recover --from 5 --cluster-id={cluster_id}")
        await cluster.until(lambda: cluster.members["b5"].ready, "ready")
        async with connect(cluster.servers[4]) as survivor:
            assert (await survivor.admin.describe_cluster()).quorum_leader == 5

    on_cluster(story, brokers=5)


# --- the remote store -------------------------------------------------------------------------------------------------


def with_store(story):
    async def with_clients(t):
        async with t.clients:
            await upload(t)
            await story(t, SimulatedShell(t.cluster.servers))

    tiered.run_tiered(with_clients, settings={"remote_delete_grace_ms": None})


async def upload(t):
    await t.write(30)
    await t.until_offloaded()
    await asyncio.sleep(2)


def disks(t):
    return {host: member.storage.copy() for host, member in t.cluster.members.items()}


async def restart_from(t, copies):
    for host, disk in copies.items():
        t.cluster.kill(host)
        t.cluster.members[host].storage = disk.copy()
    t.cluster.start_all()
    await t.cluster.until(t.cluster.in_sync, "in sync")
    t.client = await t.clients.enter_async_context(connect(t.cluster.servers))  # the old one has seen newer metadata


def test_purge_needs_force_for_parts_that_another_cluster_uses(monkeypatch, tmp_path):
    async def story(t, ottla):
        original, parts = disks(t), partial(parts_in, t.store.objects, folder_of(t))
        await t.client.admin.delete_topic("t")
        await pending_deletions(t.client)
        copy, before = disks(t), parts()
        await restart_from(t, original)
        await asyncio.sleep(30)  # the original objects to the deletion
        await restart_from(t, copy)
        assert "another cluster" in (await ottla("remote purge t -y", code=1)).err
        await t.client.admin.add_user("admin", "a-long-password", is_super=True)
        await t.client.admin.set_security_mode("on")
        assert "OTTLA-AUTHENTICATION-FAILED" in (await ottla("remote purge t --force -y", code=1)).err
        assert parts() == before
        assert await ottla.destroy(f"remote purge t --force --secret-file {secret}", parts) == []

    (secret := tmp_path / "cluster.key").write_bytes(SECRET)
    monkeypatch.setattr(tiered, "simulate", partial(simulate, secured=True))
    monkeypatch.setattr(deletions, "DAY_MS", 10_000)
    with_store(story)


def test_resume_ends_a_divergence_only_if_it_is_confirmed():
    async def story(t, ottla):
        old = disks(t)
        await upload(t)
        await restart_from(t, old)
        assert await ottla.destroy("remote resume t", partial(diverged_topics, t.client)) == []

    with_store(story)


# --- mirrors ----------------------------------------------------------------------------------------------------------


def with_mirrors(story):
    """Run a story in which the mirror `main` copies the topic z, and the mirror `shop` copies x and y."""

    async def prepared(sites):
        for name in "xyz":
            await sites.a.admin.create_topic(name, 1)
            await sites.a.send(name, b"copied")
        sites.mirror(name="shop", topics="x|y")
        sites.mirror(topics="z")
        for _ in range(2):
            await sites.b.next_cut()
        await story(sites, SimulatedShell(sites.b.cluster.servers))

    two_sites(prepared)


async def promoted(site):
    return {topic for name in ("main", "shop") for topic in (await read_state(site.client, name)).state.promoted}


async def values(site):
    return [await site.values(name) for name in "xy"]


def test_promote_takes_only_its_topics_and_needs_force_without_the_source():
    async def story(sites, ottla):
        state = partial(promoted, sites.b)
        await ottla("mirror promote -y", code=2)
        assert await ottla.destroy("mirror promote --name shop --topic x", state) == {"x"}
        sites.a.kill()
        await ottla("mirror promote --name shop -y", code=1)
        assert await ottla.destroy("mirror promote --name shop --force", state) == {"x", "y"}

    with_mirrors(story)


def test_the_commands_of_a_standby_ask_before_they_change_its_role():
    async def story(sites):
        a, b = sites.a, sites.b
        old, ottla = (SimulatedShell(each.cluster.servers) for each in (a, b))
        await a.admin.create_topic("t", 1, config={"cleanup.policy": "compact"})
        mirror = sites.mirror()
        await b.next_cut()
        assert await ottla.destroy("mirror drill --name main", b.role) == ("drill", 0)
        assert await ottla.destroy("mirror drill --end", b.role) == ("standby", 0)
        assert "No switch" in (await ottla("mirror switch --cancel")).err
        assert await ottla.destroy("mirror switch --name main", b.role) == ("primary", 1)
        assert "standby, term 1; the primary is" in (await old("status")).out
        mirror.kill()
        await b.send("t", b"lost", key=b"k")
        assert await old.destroy("mirror failover --name main --force", a.role) == ("primary", 2)
        await a.send("t", b"new", key=b"k")
        sites.mirror()
        await b.until_role("standby", 2)
        (saved,), primary = await b.saved(), a.cluster.servers[0]
        await ottla(f"mirror resend {saved} -y", code=1)
        sent = await ottla.destroy(f"mirror resend {saved} --to {primary} --force", partial(a.values, "t"))
        assert sent == [b"new", b"lost"]

    two_sites(story)


def test_resync_truncates_only_its_topics_and_promoted_ones_only_if_asked():
    async def story(sites, ottla):
        await ottla("mirror promote --name shop --force -y")
        for name in "xy":
            await sites.b.send(name, b"drill")
        await ottla("mirror resync --name shop -y")
        after = await ottla.destroy("mirror resync --name shop --promoted --topic x", partial(values, sites.b))
        assert after == [[b"copied"], [b"copied", b"drill"]]

    with_mirrors(story)


def test_return_sends_only_its_topics_to_its_address_and_appends_only_if_asked():
    """The source's Kafka listener stands in for Apache Kafka, which tests/mirror/test_from_kafka.py uses."""

    async def story(sites, ottla):
        state, kafka = partial(values, sites.a), sites.a.kafka
        await ottla("mirror promote --name shop -y")
        for process in sites.processes:
            process.kill()
        await (destination := Destination(sites.b.client)).refresh()
        await StateStore(destination, "shop").update(partial(replace, is_from_ottla=False))
        for name in "xy":
            await sites.b.send(name, b"new")
        await sites.a.send("y", b"foreign")
        wrong = await ottla(f"mirror return --name shop --to {sites.b.kafka} -y", code=1)
        assert "were promoted from the cluster" in wrong.err
        after = await ottla.destroy(f"mirror return --name shop --to {kafka} --topic x", state)
        assert after == [[b"copied", b"new"], [b"copied", b"foreign"]]
        assert "only Kafka has" in (await ottla("mirror return --name shop -y", code=1)).err
        after = await ottla.destroy("mirror return --name shop --append", state)
        assert after == [[b"copied", b"new"], [b"copied", b"foreign", b"new"]]

    with_mirrors(story)
