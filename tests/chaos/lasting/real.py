"""Ottla or Apache Kafka on three machines of a sandbox, with their probes and lasting faults."""

import asyncio
import contextlib
import json
import math
import os
import socket
import subprocess
import sys
import time
import traceback
import urllib.request
from collections.abc import Callable, Coroutine
from pathlib import Path
from random import Random
from typing import Any, NoReturn

from confluent_kafka.admin import AdminClient, NewTopic

from ottla.client.client import connect
from tests.benchmarks.warm_up import warm_up_brokers
from tests.chaos.proc.machines import Machines, address_of
from tests.compatibility.oracle import CLUSTER_ID
from tests.helpers.polling import until
from tests.processes.harness import NODE_COMMAND, START_TIMEOUT_S

from .kafka_probes import KafkaProbes
from .probes import BALLAST, TOPIC, Probes

NODE_PORT, QUORUM_PORT, KAFKA_PORT = 7080, 7081, 9092
PARTITIONS = 3
TRANSACTIONAL_IDS = [f"probe-{number}" for number in range(6)]
"""One for each partition of __transaction_state, so that each node coordinates some."""
PAUSE_S = 0.3

FAULTS: dict[str, Callable[[Machines, int, int], None]] = {
    "hung-syncs": lambda machines, sick, _: machines.slow_disk(sick, sync_s=math.inf),
    "slow-syncs": lambda machines, sick, _: machines.slow_disk(sick, sync_s=1),
    "hung-reads": lambda machines, sick, _: machines.slow_disk(sick, read_s=math.inf),
    "delay": lambda machines, sick, _: machines.delay(sick, 0.3),
    "loss": lambda machines, sick, _: machines.lose_packets(sick, 0.1),
    "slow-link": lambda machines, sick, _: machines.limit_bandwidth(sick, 2e6),
    "cut-link": lambda machines, sick, peer: machines.cut_link(sick, peer),
    "closed-port": lambda machines, sick, _: machines.close_ports(sick, (NODE_PORT, QUORUM_PORT)),
    "small-mtu": lambda machines, sick, _: machines.drop_large_packets(sick),
    "little-cpu": lambda machines, sick, _: machines.limit_cpu(sick, 0.08),
}

KAFKA_SETTINGS = f"""
process.roles=broker,controller
node.id={{number}}
log.dirs={{data}}
listeners=CLIENTS://{{host}}:{KAFKA_PORT},NODES://{{host}}:{NODE_PORT},CONTROLLER://{{host}}:{QUORUM_PORT}
listener.security.protocol.map=CLIENTS:PLAINTEXT,NODES:PLAINTEXT,CONTROLLER:PLAINTEXT
inter.broker.listener.name=NODES
controller.listener.names=CONTROLLER
controller.quorum.voters={{voters}}
min.insync.replicas=2
transaction.state.log.num.partitions=6
"""


class System:
    """What both systems share. A node has the number of its machine. Timeouts have their defaults."""

    def __init__(self, directory: Path) -> None:
        self.machines = Machines(directory, 3)
        self.servers = [f"{address_of(each)}:{NODE_PORT}" for each in self.machines.numbers]
        kafka_servers = ",".join(f"{address_of(each)}:{KAFKA_PORT}" for each in self.machines.numbers)
        self.kafka_clients = KafkaProbes(kafka_servers, PARTITIONS, PAUSE_S)
        self.probes: Probes | KafkaProbes = self.kafka_clients
        self._admin_config = {"bootstrap.servers": kafka_servers, "log_level": 0}

    def start_node(self, number: int) -> None:
        raise NotImplementedError

    def is_ready(self, number: int) -> bool:
        raise NotImplementedError

    def is_controller(self, number: int) -> bool:
        raise NotImplementedError

    def demoted(self) -> list[int]:
        """Return the nodes that have ever been demoted."""
        return []

    def named(self) -> list[int]:
        """Return the nodes that have ever been called outliers, demoted or not."""
        return []

    async def warm_up(self) -> None:
        """Bring the nodes to their steady speed, which only a JVM lacks at first."""

    async def start(self, *, flushes: bool = False, sdk: bool = False) -> None:
        """Start nodes and probes. With ``flushes``, each write of a probe waits for the disks."""
        for number in self.machines.numbers:
            self.start_node(number)
        await self.until_ready()
        await self.warm_up()
        admin = AdminClient(self._admin_config)
        configs = {
            TOPIC: {"flush.messages": "1"} if flushes else {},
            BALLAST: {"retention.bytes": str(64 << 20), "segment.bytes": str(32 << 20)},
        }
        topics = [NewTopic(name, PARTITIONS, 3, config=config) for name, config in configs.items()]
        await asyncio.gather(*map(asyncio.wrap_future, admin.create_topics(topics).values()))
        await self.until_in_sync()
        if sdk:
            self.probes = Probes(await connect(self.servers).__aenter__(), PARTITIONS, Random(), PAUSE_S)
        await self.probes.write()
        self.probes.transact(TRANSACTIONAL_IDS)
        await self.until_progress()

    async def roles(self) -> list[int]:
        """Return the nodes, with the controller last."""
        numbers = self.machines.numbers
        controllers = await self._until(lambda: list(filter(self.is_controller, numbers)), "there is a controller")
        return sorted(numbers, key=controllers.__contains__)

    async def until_ready(self) -> None:
        await self._until(lambda: all(map(self.is_ready, self.machines.numbers)), "all nodes are ready")

    async def until_in_sync(self) -> None:
        admin = AdminClient(self._admin_config)

        def is_in_sync() -> bool:
            topics = admin.list_topics(timeout=START_TIMEOUT_S).topics
            partitions = [each for topic in topics.values() for each in topic.partitions.values()]
            return TOPIC in topics and all(len(each.isrs) == len(each.replicas) for each in partitions)

        await self._until(is_in_sync, "all replicas are in sync")

    async def until_progress(self) -> None:
        since_s, probes = time.monotonic(), self.probes.latencies
        await self._until(lambda: all(each.has_succeeded(since_s) for each in probes.values()), "all probes succeed")

    def logs(self) -> str:
        return "\n".join(self.machines.log_of(each).read_text()[-3000:] for each in self.machines.numbers)

    async def _until(self, condition: Callable[[], Any], what: str) -> Any:
        def attempt() -> Any:
            assert all(each.poll() is None for each in self.machines.servers.values()), f"a node ended:\n{self.logs()}"
            with contextlib.suppress(OSError):
                return condition()

        return await until(
            lambda: asyncio.to_thread(attempt), what, explain=self.logs, interval_s=0.5, timeout_s=START_TIMEOUT_S
        )


class Ottla(System):
    def start_node(self, number: int) -> None:
        place = ("--advertise", address_of(number), "--data", str(self.machines.data_of(number)))
        self.machines.start(number, *NODE_COMMAND, "--insecure", "--join", ",".join(self.servers), *place)

    def is_ready(self, number: int) -> bool:
        return bool(self._get(number, "/health/settled"))

    def is_controller(self, number: int) -> bool:
        return "\nottla_raft_is_leader 1" in self._get(number, "/metrics")

    def demoted(self) -> list[int]:
        return self._logged("node.degraded")

    def named(self) -> list[int]:
        return self._logged("node.degraded", "node.outlier")

    def _logged(self, *events: str) -> list[int]:
        logs = (self.machines.log_of(each).read_text() for each in self.machines.numbers)
        lines = (line for log in logs for line in log.split("\n")[:-1])  # the last one may be incomplete
        return sorted({json.loads(line)["id"] for line in lines if any(f'"{event}"' in line for event in events)})

    def _get(self, number: int, path: str) -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.servers[number - 1]}{path}", timeout=30) as response:
            return response.read().decode()


class Kafka(System):
    def __init__(self, directory: Path, jars: Path) -> None:
        super().__init__(directory)
        # The sandbox has no name server.
        (hosts := directory / "hosts").write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")
        options = ("-Xmx1g", "-XX:-UsePerfData", f"-Djdk.net.hosts.file={hosts}")
        self._java = ("java", *options, "-cp", f"{jars}/*")

    async def warm_up(self) -> None:
        pids = [each.pid for each in self.machines.servers.values()]
        await warm_up_brokers(self._admin_config["bootstrap.servers"], pids)

    def start_node(self, number: int) -> None:
        data, settings = self.machines.data_of(number), self.machines.directory / f"{number}.properties"
        if not data.exists():
            voters = ",".join(f"{each}@{address_of(each)}:{QUORUM_PORT}" for each in self.machines.numbers)
            settings.write_text(KAFKA_SETTINGS.format(number=number, data=data, host=address_of(number), voters=voters))
            command = (*self._java, "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", settings)
            subprocess.run(command, check=True, capture_output=True)
        self.machines.start(number, *self._java, "kafka.Kafka", str(settings))

    def is_ready(self, number: int) -> bool:
        with socket.create_connection((address_of(number), KAFKA_PORT), timeout=30):
            return True

    def is_controller(self, number: int) -> bool:
        state = self.machines.data_of(number) / "__cluster_metadata-0" / "quorum-state"
        return json.loads(state.read_text())["leaderId"] == number


def run_and_exit(work: Coroutine[Any, Any, None]) -> NoReturn:
    """Run the first process of a sandbox. It waits for no client, since one may hang, and the servers end with it."""
    code = 0
    try:
        asyncio.new_event_loop().run_until_complete(work)
    except Exception:
        traceback.print_exc()
        code = 1
    sys.stdout.flush()
    os._exit(code)
