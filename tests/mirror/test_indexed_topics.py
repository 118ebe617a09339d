"""A mirrored topic has the key index of its source."""

import aiohttp
import pytest

from ottla.client import NEW, Conflict, OttlaError

from .sites import Sites, two_sites

pytestmark = pytest.mark.slow


def test_a_key_index_follows_also_when_the_source_grows_without_it() -> None:
    async def story(s: Sites) -> None:
        indexed = {"key.index": "true"}
        for name in ("ledger", "grown"):
            await s.a.admin.create_topic(name, 2, config=indexed)
        async with s.a.client.producer() as producer:
            await producer.send_all("ledger", [b"1", b"2"], b"ann", after=NEW)
        s.mirror()
        await s.b.next_cut()
        assert await s.b.client.history("ledger", b"ann") == await s.a.client.history("ledger", b"ann")
        with pytest.raises(OttlaError, match="mirror main"):
            async with s.b.client.producer(delivery_timeout_s=2) as producer:
                await producer.send("ledger", b"early", key=b"ann", after=1)
        await s.a.admin.alter_topic_config("grown", {"key.index": None})
        await s.a.admin.grow_topic("grown", 3)
        await s.a.admin.alter_topic_config("grown", indexed)

        async def has_followed() -> bool:
            topic = await s.b.admin.describe_topic("grown")
            return len(topic.partitions) == 3 and "key.index" in topic.configs

        await s.b.until(has_followed, "the topic has grown, and has its index")
        await s.b.promote()
        async with s.b.client.producer() as producer:
            assert (await producer.send("ledger", b"3", key=b"ann", after=1)).offset == 2

    two_sites(story)


def test_no_offset_that_a_forced_promotion_removes_or_a_resync_discards_satisfies_a_condition() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1, config={"key.index": "true"})
        await s.a.send("t", b"first", key=b"k")
        s.mirror()
        stale = [1]  # the source's next offset
        for _ in range(2):
            await s.b.next_cut()
            await s.b.promote(force=True)
            async with s.b.client.producer() as producer:
                offset = (await producer.send("t", b"new", key=b"k", after=0)).offset
                for each in stale:
                    with pytest.raises(Conflict):
                        await producer.send("t", b"stale", key=b"k", after=each)
            stale.append(offset)
            await s.b.resync(promoted=True)

    two_sites(story)


def test_the_etag_of_a_record_that_a_resync_has_removed_matches_no_other(capsys) -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("t", 1, config={"key.index": "true"})
        await s.a.send("t", b"kept", key=b"other")
        s.mirror()
        await s.b.next_cut()
        await s.b.promote()
        async with aiohttp.ClientSession(f"http://{s.b.cluster.servers[0]}") as session:

            async def ask(method: str, key: str, **headers: str) -> tuple[int, str]:
                body = {"value": {"data": 1}} if method == "PUT" else None
                headers = {name.replace("_", "-"): value for name, value in headers.items()}
                async with session.request(method, f"/v1/topics/t/keys/{key}", json=body, headers=headers) as response:
                    return response.status, response.headers["ETag"]

            (_, kept), (_, removed) = await ask("GET", "other"), await ask("PUT", "k")
            await s.a.send("t", b"of the source", key=b"k")
            await s.b.resync(promoted=True)
            assert "must read their keys again" in capsys.readouterr().err
            await s.b.next_cut()
            await s.b.promote()
            status, current = await ask("GET", "k", If_None_Match=removed)
            assert (status, await ask("PUT", "k", If_Match=removed)) == (200, (412, current))
            assert (await ask("PUT", "k", If_Match=current))[0] == (await ask("PUT", "other", If_Match=kept))[0] == 200

    two_sites(story)


def test_keys_in_the_wrong_partition_are_copied_and_reported() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("mixed", 2)
        for partition in range(2):
            await s.a.send("mixed", b"x", partition=partition, key=b"ann")
        await s.a.admin.alter_topic_config("mixed", {"key.index": "true"})
        s.mirror()
        await s.b.next_cut()
        assert await s.b.records("mixed") == await s.a.records("mixed")
        with pytest.raises(OttlaError, match="belongs to another partition"):
            await s.b.client.get("mixed", "ann")

    two_sites(story)
