"""Workers are members of their group, which cannot be deleted or reset under them."""

import asyncio
import json
import time
from functools import partial

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.administration.configs import alter_group_configs
from ottla.client.queue.membership import ShareMembership
from ottla.client.testing import cluster
from ottla.protocol.error_codes import ErrorCode
from tests.broker.http.record_requests import JSON, ask
from tests.helpers.polling import until, wait_until

from .queues import client as client, put

pytestmark = pytest.mark.slow

SHORT_SESSION = {"share.session.timeout.ms": 1000, "share.heartbeat.interval.ms": 100}


@pytest.fixture(scope="module")
def servers():
    with cluster(nodes=1, group_share_max_size=3) as running:
        yield running


async def members(client, group):
    return (await client.admin.describe_group(group)).members


async def is_empty(client, group):
    return not await members(client, group)


async def test_an_idle_worker_is_listed_and_protects_its_group_until_it_leaves(client):
    await put(client, "idle")
    admin = client.admin
    changes = [
        partial(admin.set_offsets, "idle", "earliest"),
        partial(admin.delete_offsets, "idle", "idle"),
        partial(admin.delete_group, "idle", validate_only=True),
        partial(admin.delete_group, "idle"),
    ]
    async with client.queue("idle", group="idle"):
        async with client.queue("idle", group="idle"):
            (member,) = await members(client, "idle")
        listed = {each.group_id: (each.state, each.members) for each in (await admin.list_groups()).groups}
        assert listed["idle"] == ("Stable", 1)
        assert (await admin.describe_queue("idle", "idle")).workers == (member,)
        for change in changes:
            with pytest.raises(ottla.RequestFailed, match=f"1 worker: {member.member_id} at 127.0.0.1") as refused:
                await change()
            assert refused.value.error is ErrorCode.NON_EMPTY_GROUP
    await changes[0]()
    await changes[-1]()


async def test_a_dead_worker_blocks_nothing_after_its_session_and_a_living_one_returns(client, monkeypatch):
    await put(client, "dead", **SHORT_SESSION)
    async with client.queue("dead", group="dead") as queue:
        membership = queue._fetcher.membership
        membership._due_s = time.monotonic() + 3600
        membership._heartbeats.cancel()
        await until(partial(is_empty, client, "dead"))
        await client.admin.delete_group("dead", validate_only=True)
        await alter_group_configs(client.cluster, "dead", {"share.session.timeout.ms": 45_000})
        membership._due_s = 0
        await membership.heartbeat()
        assert len(await members(client, "dead")) == 1


async def test_heartbeats_write_nothing_and_go_on_while_a_handler_blocks_the_loop(client, monkeypatch):
    await put(client, "blocked", b"job", **SHORT_SESSION, **{"share.record.lock.duration.ms": 1000})
    heartbeat, in_thread = ShareMembership.heartbeat, []

    async def counted(membership, cluster=None):
        await heartbeat(membership, cluster)
        in_thread.extend([cluster] if cluster else [])

    async def block(job):
        wait_until(lambda: len(in_thread) >= 2)

    monkeypatch.setattr(ShareMembership, "heartbeat", counted)
    await alter_group_configs(client.cluster, "blocked", {"share.session.timeout.ms": 45_000})
    async with client.queue("blocked", group="blocked") as queue:
        epoch = (await client.admin.describe_group("blocked")).epoch
        await queue.run(block, limit=1)
        assert queue.outcomes.done == 1
        assert (await client.admin.describe_group("blocked")).epoch == epoch


async def test_a_worker_of_a_full_group_gets_jobs_and_says_that_it_is_no_member(client, servers, caplog):
    await put(client, "full", b"job")
    async with client.queue("full", group="full"):
        for name in "ab":
            await ShareMembership(client.cluster, "full", ["full"], name).heartbeat()
        async with ottla.connect(servers) as other, other.queue("full", group="full") as queue:
            await (await queue.take()).ack()
    assert "is no member of full: the group already has 3 members, the limit of group.share.max.size" in caplog.text


def test_the_workers_of_a_host_that_use_http_are_one_member(servers):
    with sync.connect(servers) as client:
        client.admin.create_topic("web")
        for _ in range(2):
            assert json.loads(ask(servers, "/v1/queues/web/groups/web/leases", b"{}", JSON)) == {"jobs": []}
        (member,) = client.admin.describe_group("web").members
        assert (member.client_id, member.host) == ("ottla-http", "127.0.0.1")
        with pytest.raises(ottla.RequestFailed, match=member.member_id):
            client.admin.delete_group("web")


async def test_a_renewal_over_http_is_a_heartbeat(client, servers):
    await put(client, "renewed", b"job", **SHORT_SESSION)
    post = partial(asyncio.to_thread, ask, servers)
    leases = "/v1/queues/renewed/groups/renewed/leases"
    (job,) = json.loads(await post(leases, b'{"wait_s": 30}', JSON))["jobs"]
    await until(partial(is_empty, client, "renewed"))
    await alter_group_configs(client.cluster, "renewed", {"share.session.timeout.ms": 45_000})
    await post(f"{leases}/settle", json.dumps({"renew": [job["lease"]]}).encode(), JSON)
    assert len(await members(client, "renewed")) == 1
