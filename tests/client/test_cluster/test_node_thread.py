"""The end of a test cluster's node is like that of a process."""

import asyncio
import socket

from ottla.client.testing import cluster


def test_a_killed_node_leaves_no_connection_open():
    with cluster() as servers, socket.create_server(("127.0.0.1", 0)) as listener:
        loop = servers._node(1)._loop
        opening = loop.create_connection(asyncio.Protocol, *listener.getsockname())
        transport, _ = asyncio.run_coroutine_threadsafe(opening, loop).result()
        servers.kill(1)
        servers._node(1).until_ended()
        assert transport.get_extra_info("socket").fileno() == -1
