"""What `ottla doctor` says in the course of a real mirror."""

import asyncio

from ottla.broker.diagnosis.findings import ERROR, WARNING
from ottla.cli.cluster.problems import ask_diagnosis
from ottla.protocol.problems import Problem

from .sites import Site, Sites, two_sites


async def diagnosed(site: Site) -> tuple[Problem, ...]:
    return (await ask_diagnosis(site.client, await site.admin.describe_cluster(), is_thorough=True)).problems


async def found(site: Site) -> list[Problem]:
    return [each for each in await diagnosed(site) if each.subject.startswith("mirror:")]


def test_doctor_follows_a_mirror_from_its_start_to_its_end() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("shop", 1)
        await s.a.send("shop", b"1")
        running = s.mirror()
        await s.b.next_cut()
        assert await found(s.b) == []

        running.kill()
        await asyncio.sleep(70)
        (stopped,) = await found(s.b)
        assert (stopped.severity, "does not run" in stopped.text) == (ERROR, True)

        await s.b.admin.delete_topic("_mirror.main")
        (missing,) = await found(s.b)
        assert (missing.severity, missing.remedy) == (ERROR, "Start the mirror again: ottla mirror run --name main")
        s.mirror()
        await s.b.next_cut()
        assert await found(s.b) == []

        await s.b.promote()
        assert await found(s.b) == []
        await s.a.send("shop", b"forgotten")
        await s.b.until_named("later records")
        assert [each.severity for each in await found(s.b)] == [WARNING]

    two_sites(story)
