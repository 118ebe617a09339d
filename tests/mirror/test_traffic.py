"""A mirror is a reader of the source's topic, and the producer of the copy."""

from ottla.client.administration.traffic import topic_clients

from .sites import Sites, two_sites


def test_a_mirror_is_listed_at_both_clusters() -> None:
    async def story(s: Sites) -> None:
        await s.a.admin.create_topic("orders", 1)
        await s.a.send("orders", b"1", b"2", b"3")
        s.mirror()
        await s.b.next_cut()
        source, copy = [
            (await topic_clients(cluster, [await cluster.topic("orders")])).topics["orders"]
            for cluster in (s.a.client.cluster, s.b.client.cluster)
        ]
        assert [(each.port, each.records) for each in copy.producers] == [("sdk", 3)]
        assert sum(each.bytes for each in source.readers) >= copy.producers[0].bytes == source.producers[0].bytes

    two_sites(story)
