"""A client closes its sockets even if its closing is cancelled, as by a second Ctrl-C."""

import asyncio

import ottla.client as ottla
from ottla.client.testing import cluster


async def test_a_close_that_is_cancelled_at_any_point_leaves_nothing_open():
    async with cluster() as servers:
        for turns in range(1, 100):
            client = await ottla.connect(servers).__aenter__()
            pool = client.cluster._streams
            session, streams = pool._session, [each._stream for each in pool._connections.values()]
            closing = asyncio.create_task(client.close())
            for _ in range(turns):
                await asyncio.sleep(0)
            closing.cancel()
            await asyncio.wait([closing])
            assert session.closed, turns
            assert [stream._transport.is_closing() for stream in streams] == [True], turns
            if not closing.cancelled():
                break
    assert turns > 1
