"""Machines with real TCP between them, and lasting faults. They exist only inside a sandbox (sandbox.py).

Each machine is a network namespace with a link to a router, which is another one. This process is the clients' machine.
The router drops and delays packets, so a sender learns of a fault only as it would in a real network.
"""

import asyncio
import os
import shutil
import signal
import struct
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from . import sandbox

HERE = Path(__file__).parent
ROUTER, CLIENTS = 0, 99
CPU_PERIOD_S = 0.25


def why_not() -> str | None:
    """Return the reason why there can be no machines here, or None if there can."""
    if missing := [tool for tool in ("nsenter", "tc", "gcc") if shutil.which(tool) is None]:
        return f"{', '.join(missing)} not installed (apt-get install util-linux iproute2 gcc)"
    return sandbox.why_not()


def address_of(machine: int) -> str:
    return f"10.77.{machine}.2"


class Machines:
    """The machines 1 to ``count``, with one server each. The faults are named as those of SimulatedCluster."""

    def __init__(self, directory: Path, count: int) -> None:
        assert sandbox.inside(), "this would change the real network"
        self.numbers = list(range(1, count + 1))
        self.directory = directory
        self.servers: dict[int, subprocess.Popen[bytes]] = {}
        self._namespaces = {CLIENTS: os.getpid()}  # a process in each
        self._helpers: list[subprocess.Popen[bytes]] = []
        self._undo: list[tuple[int, str]] = []
        self._throttles: list[asyncio.Task[None]] = []
        self._library = directory / "slow_disk.so"
        subprocess.run(["gcc", "-shared", "-fPIC", "-o", self._library, HERE / "slow_disk.c", "-ldl"], check=True)
        for machine in (ROUTER, *self.numbers):
            self._namespaces[machine] = self._start_helper("unshare", "--net", "sh", "-c", "echo; exec sleep infinity")
        self._run(ROUTER, "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/*/rp_filter")
        self._run(ROUTER, "nft 'add table ip faults; add chain ip faults drops {type filter hook forward priority 0;}'")
        for machine in (*self.numbers, CLIENTS):
            self._connect(machine)
        self.heal()

    def data_of(self, machine: int) -> Path:
        return self.directory / f"data-{machine}"

    def log_of(self, machine: int) -> Path:
        return self.directory / f"{machine}.log"

    def start(self, machine: int, *command: str) -> None:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("OTTLA_")} | {
            "LD_PRELOAD": str(self._library),
            "SLOW_DISK_CONTROL": str(self.directory / f"disk-{machine}"),
            "SLOW_DISK_DIRECTORY": str(self.data_of(machine)),
        }
        with self.log_of(machine).open("ab") as log:
            self.servers[machine] = subprocess.Popen(
                [*self._on(machine), *command],
                env=environment,
                cwd=self.directory,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    async def stop(self, machine: int) -> None:
        server = self.servers.pop(machine)
        server.terminate()
        await asyncio.to_thread(server.wait)

    # --- faults ------------------------------------------------------------------------------------------------------

    def limit_bandwidth(self, machine: int, bits_per_s: float) -> None:
        for where, device in ((machine, "eth0"), (ROUTER, f"to{machine}")):
            self._run(where, f"tc qdisc add dev {device} root tbf rate {bits_per_s:.0f}bit burst 16k latency 20ms")
            self._undo.append((where, f"tc qdisc del dev {device} root"))

    def delay(self, machine: int, round_trip_s: float) -> None:
        device, table = f"delay{len(self._helpers)}", len(self._helpers)
        self._start_helper(*self._on(ROUTER), sys.executable, f"{HERE}/delay_line.py", device, str(round_trip_s / 2))
        self._run(
            ROUTER,
            f"ip link set {device} txqueuelen 20000 up; ip route add 10.77.0.0/16 dev {device} table {table};"
            f"ip rule add pref 1 iif {device} table main; ip rule add pref 2 from {address_of(machine)} table {table};"
            f"ip rule add pref 2 to {address_of(machine)} table {table}",
        )
        self._undo.append((ROUTER, f"ip rule flush table {table}"))

    def lose_packets(self, machine: int, probability: float) -> None:
        """Lose packets in both directions. A burst that the kernel has not segmented counts as one."""
        for side in ("saddr", "daddr"):
            self._drop(f"ip {side} {address_of(machine)} meta random < {int(probability * 2**32)}")

    def cut_link(self, first: int, second: int) -> None:
        for source, target in ((first, second), (second, first)):
            self._drop(f"ip saddr {address_of(source)} ip daddr {address_of(target)}")

    def close_ports(self, machine: int, ports: Iterable[int]) -> None:
        """Drop what the other servers send to these ports."""
        for port in ports:
            self._drop(f"ip saddr != {address_of(CLIENTS)} ip daddr {address_of(machine)} tcp dport {port}")

    def drop_large_packets(self, machine: int) -> None:
        self._drop(f"ip saddr {address_of(machine)} meta length > 1400")

    def slow_disk(self, machine: int, *, sync_s: float = 0.0, read_s: float = 0.0) -> None:
        (control := self.directory / f"disk-{machine}").touch()
        with control.open("r+b") as file:  # a server has mapped it, so it must never be empty
            file.write(struct.pack("dd", sync_s, read_s))

    def limit_cpu(self, machine: int, share: float) -> None:
        async def throttle(server: subprocess.Popen[bytes]) -> None:
            while True:
                server.send_signal(signal.SIGSTOP)
                try:
                    await asyncio.sleep((1 - share) * CPU_PERIOD_S)
                finally:
                    server.send_signal(signal.SIGCONT)
                await asyncio.sleep(share * CPU_PERIOD_S)

        self._throttles.append(asyncio.create_task(throttle(self.servers[machine])))

    def heal(self) -> None:
        self._run(ROUTER, "nft flush chain ip faults drops")
        while self._undo:
            self._run(*self._undo.pop())
        while self._throttles:
            self._throttles.pop().cancel()
        for machine in self.numbers:
            self.slow_disk(machine)

    # --- namespaces --------------------------------------------------------------------------------------------------

    def _connect(self, machine: int) -> None:
        gateway = f"10.77.{machine}.1"
        self._run(
            machine,
            f"ip link set lo up; ip link add eth0 type veth peer name to{machine} netns {self._namespaces[ROUTER]};"
            f"ip address add {address_of(machine)}/24 dev eth0; ip link set eth0 up;"
            f"ip route add 10.77.0.0/16 via {gateway} congctl cubic",
        )
        self._run(ROUTER, f"ip address add {gateway}/24 dev to{machine}; ip link set to{machine} up")

    def _drop(self, match: str) -> None:
        self._run(ROUTER, f"nft 'add rule ip faults drops {match} drop'")

    def _start_helper(self, *command: str) -> int:
        """Start a process that ends with the sandbox, wait for its first line, and return its id."""
        self._helpers.append(helper := subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True))
        assert helper.stdout.readline(), f"{command} has ended"
        return helper.pid

    def _on(self, machine: int) -> list[str]:
        return ["nsenter", "--net", "--target", str(self._namespaces[machine])]

    def _run(self, machine: int, script: str) -> None:
        subprocess.run([*self._on(machine), "sh", "-ec", script], check=True, stdout=subprocess.DEVNULL)
