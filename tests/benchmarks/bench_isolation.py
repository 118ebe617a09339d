"""How soon Kafka clients with their default timeouts resume after their leader is cut off from the other nodes.

    python -m tests.benchmarks.bench_isolation [ROUNDS]

The clients still reach that node, which also coordinates their groups. It needs root, and the clients that
``python -m tests.compatibility`` has installed in the directory OTTLA_COMPATIBILITY_CLIENTS.
"""

import os
import subprocess
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import ottla.client.sync as ottla
from ottla.broker.kafka.versions import ApiKey
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw
from tests.chaos.proc import sandbox
from tests.compatibility.registry import installed
from tests.compatibility.worker import Sent, Worker

CLIENTS = ("java", "confluent-kafka", "franz-go")
NODES = (1, 2, 3)
SERVERS = ",".join(f"127.0.0.1:708{node}" for node in NODES)
KAFKA = ",".join(f"127.0.0.1:909{node}" for node in NODES)
GROUP_ID = 60_000
"""A node runs with this group id plus its number, which marks its packets."""
CUT = """table inet cut {{ chain out {{ type filter hook output priority 0
    meta skgid {own} tcp dport 7081-7083 drop
    meta skgid 60001-60003 tcp dport 708{node} drop
}}; }}"""
WAIT_S = 80.0


def until_healthy() -> None:
    wait = ("health", "-w", "--exit-when-healthy", "--timeout", "120", "--servers", SERVERS)
    subprocess.run(("ottla", *wait), check=True, capture_output=True)


def group_at(node: int, prefix: str) -> str:
    """Return a group that this node coordinates."""
    with Raw(KAFKA.split(",")[0]) as connection:
        for name in (f"{prefix}-{number}" for number in count()):
            found = connection.ask(request_class(ApiKey.FIND_COORDINATOR, 1)(key=name, key_type=0))
            if not found.error_code and found.node_id == node:
                return name
            time.sleep(0.02)
    raise AssertionError


def one_round(number: int, directory: Path) -> dict[tuple[str, str], float]:
    """Return the seconds from the cut to the first record, by client and role."""
    node, others = NODES[number % 3], [each for each in NODES if each != NODES[number % 3]]
    majority, topic = ",".join(f"127.0.0.1:708{each}" for each in others), f"t{number}"
    with ExitStack() as stack, ottla.connect(majority) as client, ThreadPoolExecutor(12) as pool:
        for name in (topic, f"{topic}-written"):
            client.admin.create_topic(name, 1, 3)
            client.admin.move_partitions({(name, 0): [node, *others]})
            client.admin.elect_leaders([(name, 0)])
        with client.producer() as producer:
            producer.send(topic, b"before")
        work = {}
        for known in (each for each in installed() if each.name in CLIENTS):
            writer, reader, member = workers = [
                Worker(known.name, known.command, KAFKA, directory / "clients.log", directory) for _ in range(3)
            ]
            for worker in workers:
                stack.callback(worker.close)
            write = lambda writer=writer: writer.produce(f"{topic}-written", [Sent(b"x", partition=0)], keep="p")  # noqa: E731
            write()
            member.do("join", member="m", group=group_at(node, f"{topic}{known.name}"), topics=[topic], defaults=True)
            assert member.poll("m", 1)
            work[known.name, "producer"] = write
            work[known.name, "consumer"] = lambda reader=reader: reader.consume(topic, 2, WAIT_S)[1:]
            work[known.name, "group"] = lambda member=member: _until_after(member)
        start = lambda key: pool.submit(lambda: time.monotonic() if work[key]() else float("inf"))  # noqa: E731
        running = {key: start(key) for key in work if key[1] != "producer"}
        time.sleep(8)  # the consumers are at the end of the log by then, and the members have committed
        subprocess.run(("nft", "-f", "-"), input=CUT.format(own=GROUP_ID + node, node=node), text=True, check=True)
        cut_s = time.monotonic()
        running |= {key: start(key) for key in work if key[1] == "producer"}
        with client.producer() as producer:
            producer.send(topic, b"after")
        found = {key: each.result() - cut_s for key, each in running.items()}
        subprocess.run(("nft", "delete table inet cut"), check=True)
    until_healthy()
    return found


def _until_after(member: Worker) -> bool:
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:  # the first record may come again
        if any(each.value == b"after" for each in member.poll("m", 1, 5)):
            return True
    return False


def main(rounds: int) -> int:
    if not sandbox.inside():
        return sandbox.run_inside(__spec__.name, [str(rounds)], limit_s=300 * rounds)
    sandbox.enter()
    del os.environ["OTTLA_COMPATIBILITY_CLIENTS"]  # nodes would take it for a setting
    times = defaultdict(list)
    with TemporaryDirectory() as directory:
        for node in NODES:  # they end with the namespace
            ports = ("--http", f"127.0.0.1:708{node}", "--kafka", f"127.0.0.1:909{node}")
            command = ("ottla", "start", "--data", f"{directory}/n{node}", *ports, "--join", SERVERS)
            subprocess.Popen(command, group=GROUP_ID + node, stderr=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        until_healthy()
        for number in range(rounds):
            for key, seconds in one_round(number, Path(directory)).items():
                times[key].append(seconds)
    for (name, role), each in sorted(times.items()):
        print(f"{name:16} {role:9} median {median(each):5.1f} s, worst {max(each):5.1f} s")
    return 0


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]) if len(sys.argv) > 1 else 6))
