"""Real processes under load become a secured cluster: from mode open through trial to on, without a restart."""

import shutil
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import confluent_kafka as ck
import pytest
from msgspec.structs import replace

from ottla.cli.cluster.dev_nodes import DevNodes, write_secret
from ottla.cli.cluster.dev_state import new_state, write_state
from ottla.client import sync
from tests.helpers.ports import free_ports

pytestmark = pytest.mark.processes

USER, PASSWORD = "shop", "password"
TIME_S = 60.0


class Worker:
    """A client that works without a pause in a thread. Its first error is stored."""

    def __init__(self, work: Callable[["Worker"], None]) -> None:
        self.is_over = threading.Event()
        self.done = 0
        self.error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, args=(work,))
        self._thread.start()

    def _run(self, work: Callable[["Worker"], None]) -> None:
        try:
            work(self)
        except BaseException as error:
            self.error = error

    def goes_on(self) -> None:
        aim = self.done + 30
        while self.error is None and self.done < aim:
            self.is_over.wait(0.01)
        assert self.error is None, repr(self.error)

    def end(self) -> None:
        self.is_over.set()
        self._thread.join(TIME_S)
        assert self.error is None, repr(self.error)


def with_the_sdk(servers: list[str], **login: Any) -> Callable[[Worker], None]:
    def work(worker: Worker) -> None:
        with sync.connect(servers, **login) as client, client.producer() as producer:
            while not worker.is_over.is_set():
                producer.send("orders", b"sdk")
                worker.done += 1

    return work


def with_librdkafka(servers: list[str], ca: Path) -> Callable[[Worker], None]:
    def work(worker: Worker) -> None:
        def written(error: ck.KafkaError | None, message: ck.Message) -> None:
            worker.error = worker.error or (None if error is None else ck.KafkaException(error))
            worker.done += 1

        settings = {
            "bootstrap.servers": ",".join(servers),
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(ca),
            "sasl.mechanisms": "SCRAM-SHA-256",
            "sasl.username": USER,
            "sasl.password": PASSWORD,
        }
        producer = ck.Producer(settings)
        while not worker.is_over.is_set():
            producer.produce("orders", b"librdkafka", on_delivery=written)
            producer.flush(TIME_S)

    return work


@pytest.mark.real_system
@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")
def test_a_loaded_cluster_is_secured(tmp_path: Path) -> None:
    ports = free_ports(6)
    write_secret(tmp_path)
    write_state(tmp_path, replace(new_state(ports[:3], ports[3:]), is_secure=True))
    nodes = DevNodes(tmp_path)
    workers: list[Worker] = []
    try:
        for number in (1, 2, 3):
            nodes.start(number)
        nodes.wait_ready()
        state = nodes.state
        pids = [node.process for node in state.nodes]
        servers, kafka = [node.address for node in state.nodes], [node.kafka_address for node in state.nodes]
        with sync.connect(servers) as admin:
            admin.admin.create_topic("orders", partitions=6, replication=3)
            admin.admin.add_user(USER, PASSWORD, is_super=True)
            plain = Worker(with_the_sdk(servers))
            workers.append(plain)
            plain.goes_on()
            admin.admin.set_security_mode("trial")
            plain.goes_on()
            cas = [tmp_path / f"n{number}" / "tls" / "ca.pem" for number in (1, 2, 3)]
            while not all(_answers_tls(address, cas[0]) for address in (*servers, *kafka)):
                plain.goes_on()
            assert len({ca.read_bytes() for ca in cas}) == 1
            login = {"user": USER, "password": PASSWORD, "ca": cas[0]}
            workers += [Worker(with_the_sdk(servers, **login)), Worker(with_librdkafka(kafka, cas[0]))]
            for worker in workers:
                worker.goes_on()
            workers.pop(0).end()  # the client without a login has moved to TLS
        with sync.connect(servers, **login) as admin:
            admin.admin.set_security_mode("on")
            for worker in [*workers, *workers]:
                worker.goes_on()
            assert admin.admin.security_mode() == "on"
        for worker in workers:
            worker.end()
        assert [node.process for node in nodes.state.nodes] == pids, "no node has restarted"
    finally:
        for worker in workers:
            worker.is_over.set()
        nodes.kill_all()


def _answers_tls(address: str, ca: Path) -> bool:
    """Return whether a port answers TLS to another program."""
    command = ["openssl", "s_client", "-connect", address, "-CAfile", str(ca), "-verify_return_error"]
    return ca.exists() and subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True).returncode == 0
