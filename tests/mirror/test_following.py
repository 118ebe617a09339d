"""Running programs of the SDK and of Streams follow the primary, and no other cluster."""

import asyncio
from random import Random

import pytest

from ottla.client.cluster import succession
from ottla.client.produce import moved_batches
from ottla.mirror import switch
from ottla.streams.state.task_file import TaskFile
from tests.helpers.polling import until

from .programs import READERS, WRITERS, Programs
from .sites import Site, Sites, two_sites

pytestmark = pytest.mark.slow
nightly = pytest.mark.nightly


async def running(sites: Sites, data, seed: int, *, knows_both: bool = True) -> Programs:
    programs = Programs(sites, sites.a.cluster.servers + sites.b.cluster.servers * knows_both, data)
    await programs.create_topics()
    sites.mirror()
    await sites.b.next_cut()
    programs.start()
    await programs.until_all_advance(sites.a)
    await sites.b.next_cut()
    await asyncio.sleep(Random(seed).uniform(1, 2))
    return programs


async def numbers(site: Site, topic: str) -> list[int]:
    return [int(value) for value in await site.values(topic)]


def by_partition(found: list[int]) -> list[int]:
    return sorted(found, key=lambda number: number % 2)


async def check_exactly_once(site: Site) -> None:
    sent = await numbers(site, "in")
    assert by_partition(await numbers(site, "copied")) == sent
    counts = {int(key): int.from_bytes(value) for _, key, value, *_ in (await site.records("counts"))[0]}
    assert counts == {key: sum(number % 2 == key for number in sent) for key in (0, 1)}


async def check_unnoticed(programs: Programs, site: Site) -> None:
    await programs.finish()
    assert (programs.errors, programs.repeated) == ({}, [])
    sent = by_partition(programs.done["in"])
    for name in WRITERS:
        assert await numbers(site, name) == (sent if name == "in" else programs.done[name]), name
    for name in READERS:
        assert by_partition(sorted(programs.done[name]) if name == "queue" else programs.done[name]) == sent, name
    for name in ("offsets", "stateless"):
        assert by_partition(await numbers(site, name)) == sent, name
    await check_exactly_once(site)


@pytest.mark.parametrize(("brokers", "knows_both"), [(1, False), pytest.param(3, True, marks=nightly)])
def test_no_program_notices_a_switch_and_a_switch_back(seed, tmp_path, monkeypatch, brokers, knows_both):
    async def story(sites: Sites):
        programs = await running(sites, tmp_path, seed, knows_both=knows_both)
        for site in (sites.b, sites.a):
            await site.switch()
            await programs.until_all_advance(site, seconds=5)
        await check_unnoticed(programs, sites.a)

    def begin(file, topic, bounds, begin=TaskFile.begin):
        restored.append((begin(file, topic, bounds), bounds.end))
        return restored[-1][0]

    restored = []
    monkeypatch.setattr(TaskFile, "begin", begin)
    two_sites(story, seed, brokers)
    assert all(start for start, end in restored if end), "a store was restored from the beginning"


@nightly
def test_no_program_notices_a_drill_or_a_cancelled_switch(seed, tmp_path, monkeypatch):
    async def fail(switcher):
        await asyncio.sleep(3)
        raise switch.NotReady("the test cancels it.")

    async def story(sites: Sites):
        programs = await running(sites, tmp_path, seed)
        await sites.b.drill()
        before = await sites.b.extent("in")
        await asyncio.sleep(2 * succession.PROBE_S)
        assert await sites.b.extent("in") == before
        await sites.b.end_drill()
        await sites.b.next_cut()
        with pytest.raises(switch.NotReady, match="the test cancels it"):
            await sites.b.switch()
        await programs.until_all_advance(sites.a, seconds=5)
        await check_unnoticed(programs, sites.a)

    monkeypatch.setattr(switch.Switcher, "_require_final_ends", fail)
    two_sites(story, seed)


@pytest.mark.parametrize("loss", ["lose_power", *(pytest.param(each, marks=nightly) for each in ("kill", "isolated"))])
def test_programs_follow_a_failover_and_never_return(seed, tmp_path, monkeypatch, loss):
    async def story(sites: Sites):
        a, b, network = sites.a, sites.b, sites.a.cluster.loop.network
        programs = await running(sites, tmp_path, seed)
        network.cut({pair for host in a.cluster.hosts for pair in ((host, "mirror"), ("mirror", host))})
        await asyncio.sleep(3)
        if loss != "isolated":
            getattr(a, loss)()
        await b.failover(force=True)
        await programs.until_all_advance(b, seconds=12)
        moved = {name: len(programs.done[name]) for name in WRITERS}
        if loss != "isolated":
            await a.start()
        await asyncio.sleep(succession.PROBE_S)  # it still takes itself for the primary
        network.heal()
        await a.until_role("standby", 1)
        await programs.finish()
        assert not programs.errors
        for name in WRITERS:
            stored = await numbers(b, name)
            assert stored == (by_partition if name == "in" else list)(sorted(set(stored))), name
            assert set(programs.done[name][moved[name] :]) <= set(stored), name
        sent = set(await numbers(b, "in"))

        def behind():
            return [name for name in READERS if not sent <= set(programs.done[name])]

        # A job that was acquired at the last cut is delivered again when its lock expires.
        await until(lambda: not behind(), interval_s=1, timeout_s=30, explain=lambda: str(behind()))
        await check_exactly_once(b)
        assert programs.clients["plain"].metrics().consumers[0].rewound_offsets

    logged = []
    monkeypatch.setattr(moved_batches.log, "error", lambda text, *values, **_: logged.append(text % values))
    two_sites(story, seed)
    assert "has lost acknowledged records of this producer, in in-" in str(logged)


@nightly
@pytest.mark.parametrize("other", ["drill", "provisional", "unrelated"])
def test_programs_fail_with_the_cause_at_a_cluster_that_is_no_successor(seed, tmp_path, other):
    async def story(sites: Sites):
        a, b, listeners = sites.a, sites.b, sites.a.cluster.loop.network.listeners
        port = int(a.cluster.servers[0].partition(":")[2])
        name, old, new = (
            (site.cluster.servers[0].partition(":")[0], at) for site, at in ((b, 80), (a, port), (b, port))
        )
        listeners[name] = listeners[old]
        programs = Programs(sites, [f"{name[0]}:80"], tmp_path)
        await programs.create_topics()
        programs.start()
        await programs.until_all_advance(a)
        if other != "unrelated":
            sites.mirror()
            await b.next_cut()
            await (b.drill() if other == "drill" else b.promote(force=True))
        a.kill()
        listeners[name] = listeners[new]

        def waiting():
            return [name for name, task in programs.tasks.items() if not task.done()]

        await until(lambda: not waiting(), interval_s=1, timeout_s=40, explain=lambda: str(waiting()))
        assert len(programs.errors) == len(programs.tasks)
        for error in programs.errors.values():
            assert "another cluster answers there" in str(error)
            assert other == "unrelated" or other in str(error)

    two_sites(story, seed)
