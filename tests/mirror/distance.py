"""Measures a mirror whose source is far away, in virtual time."""

from .sites import Sites, two_sites

MB = 1_000_000


def mirrored_rate(round_trip_s: float, megabytes: int, flush: str = "ack") -> float:
    """Return the bytes per second at which one partition is mirrored, over a link of unlimited bandwidth."""
    rates = []

    async def story(s: Sites) -> None:
        def stored() -> int:
            replicas = s.b.cluster.running()[0].node.components.manager.replicas.values()
            return sum(each.log.size_bytes for each in replicas if each.name.topic == "bulk")

        if flush != "ack":
            for site in (s.a, s.b):
                await site.admin.alter_broker_config(None, {"log.flush": flush})
        await s.a.admin.create_topic("bulk", 1)
        await s.a.send("bulk", *[bytes(MB)] * megabytes)
        s.a.cluster.delay("mirror", round_trip_s, s.a.cluster.hosts)
        s.mirror()
        await s.b.cluster.until(stored, "begun")
        began_s, before = s.a.cluster.loop.now, stored()
        await s.b.cluster.until(lambda: stored() >= megabytes * MB, "mirrored")
        rates.append((stored() - before) / (s.a.cluster.loop.now - began_s))

    two_sites(story)
    return rates[0]
