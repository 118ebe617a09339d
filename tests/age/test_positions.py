"""Programs continue where they were after 8 or 400 days, or report what was deleted meanwhile."""

from random import Random

import pytest

import ottla.client as ottla

from .aged_programs import FilesSink, FilesSource, Group, HttpSink, HttpSource, Queue, Streams, site_in

pytestmark = pytest.mark.real_system

PROGRAMS = {each.__name__: each for each in (Streams, FilesSink, HttpSink, FilesSource, HttpSource, Group, Queue)}


async def run_through(site, kinds, pauses, rng):
    """Feed programs before and after each pause: its days, and whether they are stopped meanwhile."""
    programs, sent = [kind(site) for kind in kinds], []

    async def feed():
        values = [str(len(sent) + n + 1) for n in range(rng.randint(1, 9))]
        sent.extend(values)
        for each in programs:
            await each.feed(values)

    async def check():
        for each in programs:
            assert await site.until(each.results, accept=lambda found: sent[-1] in found) == sent
            await site.until(each.is_settled)

    await site.client.admin.create_topic("quiet", 1)
    # These show a lost position by repeated records, so their topics must keep them.
    kept = [each.name for each in programs if isinstance(each, Streams | HttpSink | FilesSource)]
    for each in programs:
        await site.client.admin.create_topic(each.name, 1, config={"retention.ms": -1} if each.name in kept else {})
        await each.prepare()
        await each.start()
    await feed()
    await check()
    for days, is_stopped in pauses:
        for each in programs if is_stopped else ():
            await each.stop()
            await site.until(lambda each=each: is_empty(site, each.group))
        await site.pass_days(days, ["quiet", *(each.name for each in programs if each.name not in kept)])
        await feed()
        for each in programs if is_stopped else ():
            await each.start()
        await check()
    return programs


async def is_empty(site, group):
    return not any(each.group_id == group and each.members for each in (await site.client.admin.list_groups()).groups)


@pytest.mark.nightly
@pytest.mark.parametrize("workload", PROGRAMS)
async def test_a_program_handles_each_record_once(tmp_path, workload, seed):
    rng = Random(seed)
    pauses = rng.sample([(days, is_stopped) for days in (8, 400) for is_stopped in (False, True)], 4)
    async with site_in(tmp_path) as site:
        await run_through(site, [PROGRAMS[workload]], pauses, rng)


async def test_stopped_programs_continue_and_a_store_needs_its_offsets(tmp_path):
    async with site_in(tmp_path) as site:
        streams, *_ = await run_through(site, [Streams, FilesSink, Group], [(8, True)], Random(0))
        await streams.stop()
        await site.until(lambda: is_empty(site, "streams"))
        await site.client.admin.delete_group("streams")
        for name, arguments in (("plan", ("streams", "plan", "app.py")), ("run", streams.arguments)):
            assert await (await site.spawn(name, *arguments)).wait() == 1
            assert "has no offset in streams-0" in (tmp_path / f"{name}.log").read_text()
        await site.client.admin.set_offsets("streams", "latest", topics="streams")
        assert await (await site.spawn("plan", "streams", "plan", "app.py")).wait() == 0


@pytest.mark.nightly
async def test_deleted_records_are_reported_and_zombies_stay_fenced(tmp_path, seed, caplog):
    async with site_in(tmp_path) as site, ottla.connect(site.node.address) as zombie, zombie.producer() as idempotent:
        client = site.client
        await client.admin.create_topic("t", 1)
        await client.admin.set_offsets("monthly", "earliest", topics="t")
        async with client.queue("t", group="workers"), zombie.transaction("to-t"):
            pass
        await idempotent.send("t", b"old")
        await site.send("t", ["old"])
        await site.pass_days(Random(seed).choice((8, 400)), ["t"])

        assert not (await client.admin.list_transactions()).transactions
        with pytest.raises(ottla.Fenced):
            async with zombie.transaction("to-t") as transaction:
                await transaction.send("t", b"zombie", timestamp_ms=site.now_ms())
        await site.send("t", ["new"])
        await idempotent.send("t", b"newer", timestamp_ms=site.now_ms())
        assert await site.values("t") == ["new", "newer"]

        assert (await client.admin.describe_group("monthly")).state == "Dormant"
        with pytest.raises(ottla.OttlaError) as failure:
            async with client.consumer("t", group="monthly") as consumer:
                await anext(aiter(consumer))
        assert failure.value.code == "OTTLA-OFFSET-OUT-OF-RANGE"
        async with client.queue("t", group="workers") as queue:
            assert (await anext(aiter(queue))).value == b"new"
        assert "were deleted before the group workers had finished them" in caplog.text


@pytest.mark.nightly
async def test_a_returning_group_reports_partitions_without_an_offset(tmp_path, caplog):
    async with site_in(tmp_path) as site, site.client.producer() as producer:
        await site.client.admin.create_topic("t", 2)
        await site.client.admin.set_offsets("witness", {("t", 0): 0})
        await site.client.admin.create_topic("quiet", 1)
        await producer.send("t", b"", partition=1)
        await site.pass_days(8, ["quiet"])
        async with site.client.consumer("t", group="witness", start="latest"):
            await site.until(lambda: "witness has no offset in t-1" in caplog.text)


@pytest.mark.nightly
async def test_a_chosen_retention_ends_only_ordinary_groups_and_with_a_warning(tmp_path, caplog):
    async with site_in(tmp_path, "offsets.retention.minutes=60") as site:
        await run_through(site, [Streams, HttpSink], [(8, True)], Random(0))
        await site.client.admin.set_offsets("monthly", "latest", topics="streams")
        await site.pass_days(8, ["quiet"])
        await site.until(lambda: any("groups.expired" in it and "monthly" in it for it in site.node.log.splitlines()))
        async with site.client.consumer("streams", group="monthly") as consumer:
            assert (await anext(aiter(consumer))).offset == 0
        assert "The offsets of the group monthly have expired" in caplog.text
