"""A mirrored topic has the key index of its source."""

import pytest

from ottla.client import NEW, OttlaError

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
