"""The shorter path of a blocking client's loop leaves out no timer, write or hang-up."""

import asyncio
import socket

from ottla.client.blocking.event_loop import create_loop


def test_timers_writes_and_hang_ups_are_served_beside_a_reader_that_is_always_ready():
    async def transfer():
        asyncio.get_running_loop().add_reader(busy, list)
        await asyncio.sleep(0.001)
        (_, writer), (reader, other) = [await asyncio.open_connection(sock=each) for each in socket.socketpair()]
        writer.write(bytes(2 << 20))
        writer.close()
        received = await reader.read()
        other.close()
        await other.wait_closed()
        return len(received)

    busy, peer = socket.socketpair()
    with busy, peer, asyncio.Runner(loop_factory=lambda: create_loop(list)) as runner:
        peer.send(b"never read")
        assert runner.run(transfer()) == 2 << 20
