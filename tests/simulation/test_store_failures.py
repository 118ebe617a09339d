"""What nodes report when the store refuses only some requests, and how they work with a slow or careless store."""

import asyncio

import pytest

from ottla.backup.in_store import RetryingStore
from ottla.backup.scheduled import back_up_and_prune, failure_of
from ottla.broker.diagnosis.remote_store import remote_problems
from ottla.broker.remote.scheduled_backups import BackupScheduler
from ottla.client.client import connect
from ottla.client.errors import OttlaError
from ottla.objects.store import STORE_ID, AccessDenied, StoreError
from ottla.objects.watchdog import PROBE_S, RATE_MIN, Watchdog

from .tiered import SETTINGS, Tiered, run_tiered
from .world import SimulatedCluster, simulate

pytestmark = pytest.mark.slow

PART_BYTES = 32 << 20


def reported(t: Tiered) -> tuple[list[tuple[str, str]], str]:
    """Return the labels of the alert's metric, and what `ottla doctor` shows."""
    nodes = {number: each.node.components.remote for number, each in enumerate(t.cluster.members.values(), 1)}
    samples = [each for node in nodes.values() for metric in node.store.failures.collect() for each in metric.samples]
    problems = remote_problems({number: node.describe() for number, node in nodes.items()})
    return [(each.labels["activity"], each.labels["code"]) for each in samples], " ".join(p.text for p in problems)


@pytest.mark.quick_cases(method=1)
@pytest.mark.parametrize(("method", "activity"), [("read", "read"), ("create", "write"), ("delete", "delete")])
def test_a_refused_kind_of_request_is_reported_until_it_works(method: str, activity: str) -> None:
    async def story(t: Tiered) -> None:
        await t.write(30)
        await t.until_offloaded()
        send = getattr(t.store, method)

        async def refuse(name, *rest):
            if name == STORE_ID:
                return await send(name, *rest)
            raise AccessDenied("Forbidden: by policy", "Forbidden")

        setattr(t.store, method, refuse)
        if method == "read":
            with pytest.raises(OttlaError, match="Forbidden"):
                await t.read()
        elif method == "create":
            await t.write(10)
        else:
            await t.client.admin.delete_records("t", {0: 20})
        await t.cluster.until(lambda: reported(t)[0], "reported")
        await asyncio.sleep(300)  # the alert's delay
        labels, text = reported(t)
        assert labels == [(activity, "Forbidden")]
        assert f"cannot {activity}" in text
        assert "Forbidden: by policy" in text
        assert f"remote.failing activity={activity} code=Forbidden" in t.cluster.loop.trace.tail()
        setattr(t.store, method, send)
        await t.cluster.until(lambda: reported(t) == ([], ""), "ended", 200)
        await t.until_store_is_exact()

    run_tiered(story)


@pytest.mark.parametrize(
    ("method", "activity", "problem"),
    [("create", "backup", "cannot create the periodic backup"), ("delete", "prune", "cannot remove old backups")],
)
def test_a_refused_backup_or_removal_is_reported_until_it_works(method: str, activity: str, problem: str) -> None:
    async def story(t: Tiered) -> None:
        async def run_backup() -> str:  # as the backup's process does
            try:
                async with connect(t.cluster.servers) as client:
                    return await back_up_and_prune(client, RetryingStore(t.store, "store"))
            except OttlaError as error:
                raise failure_of(error) from error

        async def refuse(names, *rest):
            if "/backups/" not in str(names):
                return await send(names, *rest)
            raise AccessDenied("Forbidden: by policy", "Forbidden")

        await t.write(5)
        send = getattr(t.store, method)
        setattr(t.store, method, refuse)
        leader = next(each for each in t.cluster.members.values() if each.node.components.quorum.is_leader)
        parts = leader.node.components
        scheduler = BackupScheduler(
            parts.manager, parts.remote.store, 3, leads_quorum=lambda: parts.quorum.is_leader, run_backup=run_backup
        )
        t.cluster.loop.spawn(leader.process, scheduler.run())
        await t.cluster.until(lambda: reported(t)[0], "reported")
        labels, text = reported(t)
        assert labels == [(activity, "Forbidden")]
        assert problem in text
        assert "Forbidden: by policy" in text
        assert scheduler.failures == (activity == "backup"), "a refused removal is no failed backup"
        setattr(t.store, method, send)
        await t.cluster.until(lambda: reported(t) == ([], ""), "ended")

    run_tiered(story)


def test_a_bad_key_file_is_reported_until_it_is_corrected() -> None:
    async def story(t: Tiered) -> None:
        t.store.key_problem = "keys has no AWS_ACCESS_KEY_ID."
        await t.write(30)
        await t.until_offloaded()
        await asyncio.sleep(10)
        labels, text = reported(t)
        assert set(labels) == {("keys", "")}
        assert "still uses its earlier keys for the remote store: keys has no" in text
        t.store.key_problem = ""
        await t.cluster.until(lambda: reported(t) == ([], ""), "ended")

    run_tiered(story)


def test_tiering_begins_on_a_store_that_ignores_the_condition_of_a_write() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        written = []

        async def overwrite(name, parts):
            written.append(name)
            await asyncio.sleep(len(written))
            cluster.store.objects[name] = b"".join(parts)

        cluster.store.create = overwrite
        cluster.start_all()
        await cluster.until_ready()
        manager = cluster.members["b1"].node.components.manager
        await cluster.until(lambda: manager.image.remote.store_id, "tiering")
        assert written == [STORE_ID] * 3
        assert cluster.store.objects[STORE_ID].decode().strip() == manager.image.remote.store_id

    assert simulate(1, story, settings=SETTINGS, remote=True).error is None


def test_a_slow_transfer_completes_and_one_to_a_silent_store_ends() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        slow_s, store = PART_BYTES / RATE_MIN, cluster.store
        watchdog = Watchdog(20, lambda: store.read(STORE_ID))
        await watchdog.limit(asyncio.sleep(0.1), PART_BYTES)
        with pytest.raises(StoreError, match="no response"):  # far slower than the last one
            await watchdog.limit(asyncio.sleep(slow_s), PART_BYTES)
        await watchdog.limit(asyncio.sleep(slow_s), PART_BYTES)
        store.plan("read", "hang")
        with pytest.raises(StoreError, match=f"within {2 * PROBE_S:.0f} s"):
            await watchdog.limit(asyncio.sleep(slow_s), PART_BYTES)
        store.create = lambda name, parts: asyncio.sleep(slow_s)
        await RetryingStore(store, "store").create("of-a-backup", [bytes(PART_BYTES)])

    assert simulate(1, story, remote=True).error is None
