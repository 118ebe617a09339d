"""A ttl that returns does not find the write times from before its removal."""

import pytest

from ottla.streams import App

from .sites import on_a_site

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("moved", [False, pytest.param(True, marks=pytest.mark.nightly)])
@on_a_site
async def test_entries_that_were_written_without_the_ttl_live_for_a_whole_one(site, moved):
    async def counts(ttl, *records):
        app = App("shop")
        stream = app.stream("in", key=str, value=int)
        (stream.repartition() if moved else stream).count("counts", ttl=ttl).to("out")
        await site.send("in", *((key, 1, at_s) for key, at_s in records))
        await site.run(app)
        return await site.values("out")

    await site.topics("in", "out")
    assert await counts("100s", ("a", 0), ("c", 0)) == [1, 1]
    assert await counts(None, ("a", 500), ("b", 500), ("c", 500)) == [2, 1, 2]
    assert await counts("100s") == []
    assert await counts("100s", ("a", 590), ("b", 590)) == [3, 2]
    assert await counts("100s", ("c", 600), ("a", 689), ("b", 690)) == [1, 4, 1], "a restart extends no life"
