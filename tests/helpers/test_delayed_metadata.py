"""``--delay-metadata`` delays one follower, and selects the tests that start several nodes."""

import asyncio
from types import SimpleNamespace

import pytest

from ottla.client.testing import cluster
from ottla.raft.consensus.codec import AppendEntries, TimeoutNow
from tests.helpers.delayed_metadata import DELAY_S, _reaches_a_cluster, delaying
from tests.processes.harness import Cluster
from tests.wire.virtual_time import on_virtual_time


class Link:
    def __init__(self):
        self.up, self._stream, self.sent = True, object(), []
        self.put = self.sent.append


def test_one_follower_gets_its_messages_late_in_order_and_on_their_connection():
    links = {2: Link(), 3: Link()}
    deliver = delaying(lambda transport, node, message: links[node.id].put(message))
    entries, other = (kind(*[0] * len(kind.__struct_fields__)) for kind in (AppendEntries, TimeoutNow))

    def send(*messages):
        for number in links:
            for message in messages:
                deliver(SimpleNamespace(_links=links), SimpleNamespace(id=number), message)

    async def run():
        send(other, entries, other)
        await asyncio.sleep(DELAY_S / 2)
        assert (links[2].sent, links[3].sent) == ([other, entries, other], [other])
        await asyncio.sleep(DELAY_S)
        assert links[3].sent == links[2].sent
        send(entries)
        links[3]._stream = object()
        await asyncio.sleep(2 * DELAY_S)
        assert links[3].sent == [other, entries, other]

    on_virtual_time(run())


def three_threads():
    return cluster(nodes=3)


def one_thread():
    return cluster(kafka=True), cluster(1)


def three_processes(directory):
    return Cluster(directory)


def one_process(directory):
    return Cluster(directory, 1)


def any_size(size):
    return cluster(size)


class Indirect:
    def start(self):
        return lambda: three_threads()


@pytest.mark.parametrize("definition", [three_threads, one_thread, three_processes, one_process, any_size, Indirect])
def test_only_what_may_start_several_nodes_is_selected(definition):
    assert _reaches_a_cluster(definition) == (definition not in (one_thread, one_process))
