"""A worker's state file after its changelog has lost records without a new timeline."""

import asyncio

import pytest

from ottla.streams import App
from tests.simulation.signals import as_client, check
from tests.streams.versions.sites import Site

pytestmark = pytest.mark.slow


def test_a_state_file_is_not_used_with_the_changelog_of_a_disk_snapshot(tmp_path):
    app = App("shop")
    app.stream("orders", key=str, value=int).count("counts").to("counts")

    async def story(cluster):
        (host,) = cluster.hosts
        member = cluster.members[host]

        async def count(worker, *keys):
            async def run(client):
                site = Site(client, member.address, tmp_path / worker)
                await site.topics("orders", "counts", exist_ok=True)
                for key in keys:
                    await site.send("orders", (key, 1, None))
                    await site.run(app, 3)
                return {record.key: record.value for record in await site.records("counts")}

            cluster.start(host)
            await cluster.until_ready()
            counts = await as_client(cluster, run)
            await cluster.stop(host)
            await asyncio.sleep(60)
            return counts

        await count("first", "tea")
        snapshot = member.storage.copy()
        assert await count("first", "tea") == {"tea": 2}
        member.storage = snapshot
        await count("second", "jam", "jam")  # now the changelog's end does not show the loss
        assert await count("first", "tea", "jam") == {"tea": 2, "jam": 3}

    check(story, brokers=1)
