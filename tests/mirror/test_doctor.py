"""What `ottla doctor` says in the course of a real mirror."""

import asyncio

from ottla.cli.cluster import doctor
from ottla.cli.cluster.doctor import ERROR, WARNING

from .sites import Site, Sites, two_sites


async def found(site: Site) -> list[doctor.DoctorFinding]:
    return await doctor.mirrors.examine_mirrors(site.client, await site.admin.list_topics(current=True))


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
        assert (stopped.severity, "does not run" in stopped.what) == (ERROR, True)

        await s.b.admin.delete_topic("_mirror.main")
        (missing,) = await found(s.b)
        assert (missing.severity, missing.then) == (ERROR, "Start the mirror again: ottla mirror run --name main")
        s.mirror()
        await s.b.next_cut()
        assert await found(s.b) == []

        await s.b.promote()
        assert await found(s.b) == []
        await s.a.send("shop", b"forgotten")
        await s.b.until_named("later records")
        assert [each.severity for each in await found(s.b)] == [WARNING]

    two_sites(story)
