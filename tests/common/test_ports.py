"""A reserved port goes to nobody else until it is released, whether or not its server runs."""

import errno
import os
import socket
import subprocess
import sys
from types import SimpleNamespace

import pytest

from ottla.cli.cluster.dev import prepare
from ottla.client.testing import cluster
from ottla.common import ports
from ottla.common.ports import PORTS, PortReservation
from tests.helpers import ports as shared
from tests.helpers.ports import free_ports


class Choices:
    """A random source that chooses these ports first, and then any."""

    def __init__(self, *first):
        self._first = list(first)

    def randbelow(self, limit):
        return self._first.pop(0) - PORTS[0] if self._first else int.from_bytes(os.urandom(4)) % limit


def is_refused(port):
    reservation = PortReservation(1, rng=Choices(port))
    reservation.release()
    return reservation.ports != [port]


@pytest.fixture
def sockets(monkeypatch):
    """Record the sockets of reservations, and fail beyond ``limit`` of them."""
    recorder = SimpleNamespace(opened=[], limit=None, SOCK_DGRAM=socket.SOCK_DGRAM)

    def open_socket(**options):
        if len(recorder.opened) == recorder.limit:
            raise OSError(errno.EMFILE, "Too many open files")
        recorder.opened.append(socket.socket(**options))
        return recorder.opened[-1]

    recorder.socket = open_socket
    recorder.held = lambda: sorted(each.getsockname()[1] for each in recorder.opened if each.fileno() >= 0)
    monkeypatch.setattr(ports, "socket", recorder)
    return recorder


def test_a_port_is_reserved_before_and_after_its_server_runs():
    [port] = free_ports(1)
    assert is_refused(port)
    socket.create_server(("127.0.0.1", port)).close()
    assert is_refused(port)


def test_a_port_that_is_in_use_without_a_reservation_is_skipped(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        monkeypatch.setattr(ports, "PORTS", range(port, port + 1))
        with pytest.raises(OSError, match="too few ports"):
            PortReservation(1)


def test_a_reservation_holds_across_processes_and_ends_with_its_process():
    program = (
        "from ottla.common.ports import PortReservation\n"
        "reservation = PortReservation(20)\n"
        "print(*reservation.ports, flush=True)\n"
        "input()"
    )
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        reserved = [int(word) for word in other.stdout.readline().split()]
        assert all(map(is_refused, reserved))
        other.kill()
    assert not all(map(is_refused, reserved))  # a parallel test may get some of them


def test_consecutive_ports_avoid_a_reserved_one(sockets):
    taken = free_ports(3, consecutive=True)
    assert taken == [taken[0], taken[0] + 1, taken[0] + 2]
    reservation = PortReservation(3, consecutive=True, rng=Choices(max(PORTS[0], taken[0] - 2)))
    assert set(reservation.ports).isdisjoint(taken)
    reservation.release()
    reservation.release()
    assert sockets.held() == taken


def test_a_lack_of_file_descriptors_is_raised_and_leaks_nothing(sockets):
    sockets.limit = 5
    with pytest.raises(OSError, match="Too many open files"):
        PortReservation(4)
    assert sockets.held() == []


def test_a_test_cluster_keeps_the_ports_of_a_killed_node_until_it_ends(sockets):
    with cluster(kafka=True) as servers:
        servers.kill(1)
        assert sockets.held() == sorted(int(each.rpartition(":")[2]) for each in (*servers, *servers.kafka_servers))
        servers.start(1)
    assert sockets.held() == []


def test_ottla_dev_reserves_the_ports_that_it_chooses(tmp_path):
    nodes = prepare(tmp_path, 2, 0).nodes
    assert all(is_refused(port) for node in nodes for port in (node.port, node.kafka_port))


def test_the_tests_keep_a_bounded_number_of_ports(sockets, monkeypatch):
    monkeypatch.setattr(shared, "_reservations", type(shared._reservations)())
    monkeypatch.setattr(shared, "RESERVED_MAX", 4)
    chosen = [port for _ in range(10) for port in free_ports(2)]
    assert sockets.held() == sorted(chosen[-4:])
    shared._release()
