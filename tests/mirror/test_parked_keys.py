"""The parked and postponed keys of a queue continue at a promoted standby."""

from ottla.broker.share import key_turns

from .sites import Sites, two_sites


def test_no_parked_job_is_lost_or_repeated(monkeypatch) -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("jobs", 1)
        for key in [b"big", b"other", b"later"] * 10:
            await s.a.send("jobs", b"", key=key)
        await s.a.admin.pause_queue("jobs", "workers", key="big")
        await s.a.admin.set_queue("workers", key_concurrency=1)
        s.mirror()
        async with s.a.client.queue("jobs", group="workers") as queue:
            for _ in range(11):
                job = await queue.take()
                await (job.ack() if job.key == b"other" else job.retry(delay_s=3_600, whole_key=True))
        await s.b.next_cut()
        await s.b.promote()
        await s.b.admin.pause_queue("jobs", "workers", paused=False, key="big")
        offsets = []
        async with s.b.client.queue("jobs", group="workers") as queue:
            for _ in range(10):
                async with await queue.take() as job:
                    offsets.append(job.offset)
        assert offsets == list(range(0, 30, 3))
        keys = (await s.b.admin.describe_queue("jobs", "workers")).keys
        assert [(each.key, each.waiting, each.reason) for each in keys] == [(b"later", 10, "postponed")]

    monkeypatch.setattr(key_turns, "KEY_READY_MAX", 2)
    two_sites(story)
