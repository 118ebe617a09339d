"""The simulator's lasting faults have the effects that their names promise. All times are virtual."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from .loop import SimulatedLoop
from .world import SimulatedCluster


class End(asyncio.Protocol):
    def __init__(self):
        self.received = bytearray()
        self.is_paused = False

    def data_received(self, data):
        self.received += data

    def pause_writing(self):
        self.is_paused = True

    def resume_writing(self):
        self.is_paused = False


@pytest.fixture
def cluster():
    loop = SimulatedLoop(1)
    loop.network.loss = 0
    yield SimulatedCluster(loop, 1)
    loop.close()


def wait(cluster, seconds):
    cluster.loop.run_until_complete(asyncio.sleep(seconds))


def connect(cluster, source, target):
    """Return the transport of ``source``, and what ``target`` receives from it."""
    network, far = cluster.loop.network, End()
    listener = network.listen(target, lambda: far, cluster.members[target].address.partition(":")[0], 0)
    transport, _ = cluster.loop.run_until_complete(network.connect(source, End, listener.address))
    return transport, far.received


def test_connections_share_a_link_and_their_writers_pause(cluster):
    cluster.limit_bandwidth("b1", 8e6)
    (first, one), (second, two), (third, small) = (connect(cluster, host, "b1") for host in ("b2", "b3", "b3"))
    data = bytes(range(250)) * 4000
    first.write(data)
    second.write(data)
    wait(cluster, 0.95)
    third.write(b"ping")
    wait(cluster, 0.05)
    assert small == b"ping"
    assert [len(one), len(two)] == pytest.approx([500_000] * 2, rel=0.05)
    assert first.get_protocol().is_paused
    assert 0 < first.get_write_buffer_size() < len(data) - len(one)
    wait(cluster, 1.1)
    assert one == two == data
    assert not first.get_protocol().is_paused
    assert cluster.bytes_carried("b2", "b1") == len(data)


@pytest.mark.parametrize(
    ("fault", "passes"),
    [
        (lambda cluster: cluster.cut_link("b1", "b2"), b""),
        (lambda cluster: cluster.close_port("b2"), b""),
        (lambda cluster: cluster.delay("b2", 3), b""),
        (lambda cluster: cluster.lose_packets("b2", 1), b""),
        (lambda cluster: cluster.drop_large_packets("b1"), b"a"),
    ],
)
def test_stalled_data_arrives_in_order_after_the_fault(cluster, fault, passes):
    transport, received = connect(cluster, "b1", "b2")
    fault(cluster)
    for data in (writes := [b"a", bytes(2000), b"z"]):
        transport.write(data)
    wait(cluster, 1)
    assert received == passes
    cluster.heal()
    wait(cluster, 2)
    assert received == b"".join(writes)


@pytest.mark.parametrize(("rejects", "error"), [(True, ConnectionRefusedError), (False, TimeoutError)])
def test_a_host_with_a_closed_port_still_dials(cluster, rejects, error):
    cluster.close_port("b2", rejects=rejects)
    transport, received = connect(cluster, "b2", "b1")
    transport.write(b"a")
    with pytest.raises(error):
        connect(cluster, "b1", "b2")
    wait(cluster, 1)
    assert received == b"a"


def test_hung_syncs_keep_the_threads_of_their_executor(cluster):
    file, pool = cluster.members["b1"].storage.open(Path("/file"), create=True), ThreadPoolExecutor(2)
    cluster.hang_syncs("b1")
    context = cluster.loop.context_of("b1#1")
    calls = [context.run(cluster.loop.run_in_executor, pool, call) for call in (file.sync, file.size) * 2]
    wait(cluster, 100)
    assert [call.done() for call in calls] == [False, True, False, False]
    cluster.heal()
    wait(cluster, 1)
    assert all(call.done() for call in calls)


def test_a_host_with_little_cpu_runs_its_share(cluster):
    cluster.limit_cpu("b1", 0.1, step_s=0.001)
    ran = []
    for number in range(300):
        cluster.loop.network.soon("b1#1", ran.append, number)
    wait(cluster, 0.99)
    assert len(ran) == pytest.approx(100, abs=5)
    cluster.heal()
    wait(cluster, 0.001)
    assert ran == list(range(300))
