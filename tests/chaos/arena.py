"""The actions of a nemesis on a cluster, simulated or real. Hosts are ``b1`` ... ``bn``; node n runs on host ``bn``.

Every action returns whether it changed anything, if that is known at once. ``heal`` reports the changes that only show
later, such as a cut that stopped a message.
"""

from collections.abc import Mapping
from random import Random
from typing import NamedTuple, Protocol

Pair = tuple[str, str]
"""A direction, from the first host to the second."""
CLIENTS = "client"
"""The host of all clients that write, read and administer. A cut may name it."""


class Place(NamedTuple):
    """A partition, and the hosts that have it. ``leader`` is None if there is none."""

    leader: str | None
    replicas: tuple[str, ...]
    isr: tuple[str, ...]


class Arena(Protocol):
    """``able`` has the kinds of fault that this backend can cause (faults.kinds).

    ``passed`` says how often nodes have passed each failpoint, and is empty if nothing counts this.
    """

    hosts: list[str]
    able: frozenset[str]
    passed: Mapping[str, int]

    def now_s(self) -> float: ...

    # Processes

    def is_up(self, host: str) -> bool:
        """Return whether a process runs there, stopped or not."""
        ...

    async def start(self, host: str) -> None:
        """Start a host that is down, without waiting for it."""
        ...

    async def kill(self, host: str) -> bool: ...

    async def lose_power(self, host: str) -> bool: ...

    async def lose_all_power(self, rng: Random, *, programs: bool) -> bool:
        """Cut the power of all hosts at one moment.

        With ``programs``, the hired members and the standby lose it too. Their machines boot again at once.
        """
        ...

    async def pause(self, host: str) -> bool: ...

    async def resume(self, host: str) -> None: ...

    async def stop(self, host: str) -> bool:
        """Send SIGTERM, and wait for the end for a limited time."""
        ...

    async def kill_at(self, host: str, failpoint: str, *, power: bool, within_s: float) -> bool:
        """Kill a node when it passes that place. Returns whether it did in time."""
        ...

    async def administer(self, rng: Random) -> bool:
        """Do something as an operator, in limited time. Returns whether it succeeded."""
        ...

    async def undrain(self) -> bool:
        """Return whether every node may lead again, after a limited time."""
        ...

    # Network

    async def cut(self, pairs: set[Pair]) -> None: ...

    async def reset(self, first: str, second: str) -> bool: ...

    async def slow_link(self, first: str, second: str, seconds: float) -> None: ...

    async def lose_packets(self, share: float) -> None: ...

    async def hold_request(self, message: str, late_s: float, *, within_s: float) -> bool:
        """Let the next request of this kind arrive so late, after its sender has lost the connection.

        Returns whether one was sent in time.
        """
        ...

    def members(self) -> list[str]:
        """The hosts of the present members of the group, one for each. A cut may name them."""
        ...

    async def heal(self) -> int:
        """Mend network and disks, and return how many messages the cuts had stopped."""
        ...

    # Disks and clocks

    async def slow_disk(self, host: str, seconds: float) -> None: ...

    async def fail_sync(self, host: str) -> bool:
        """Let the next sync fail there, after which the node must stop. Returns whether it did within a few seconds."""
        ...

    async def fill_disk(self, host: str) -> bool: ...

    async def keep_full(self, hosts: list[str]) -> bool:
        """Leave these disks only their reserve for a long time, and check the nodes before freeing them."""
        ...

    async def skew(self, host: str, seconds: float) -> None: ...

    async def spoil(self, host: str, rng: Random, *, tear: bool, tails: bool, only_logs: bool = False) -> bool:
        """Change bytes of some files of a host that is down, or cut off their ends.

        With ``tails``, this may also be the newest data. After a kill -9 nobody could distinguish that from a torn
        write.
        """
        ...

    async def rot(self, host: str, rng: Random) -> bool:
        """Change bytes of a log while a node serves it."""
        ...

    async def nurse(self, host: str) -> None:
        """Look after a host with a damaged disk as an operator does, until it has found all damage or the time is up.

        Remove the checkpoints that the node complains about, and restart it if it has given partitions up.
        """
        ...

    # Transactions

    async def use_up_epochs(self, rng: Random) -> bool:
        """Leave the producers of some transactional ids only a few epochs."""
        ...

    # The targets of a nemesis

    async def some_place(self, rng: Random) -> Place | None: ...

    async def quorum_leader(self) -> str | None: ...

    async def coordinator(self) -> str | None:
        """Return the coordinator of the workload's group."""
        ...

    async def survives_power(self, host: str) -> bool:
        """Return whether min.insync.replicas is above 1 for all partitions on this host.

        An operator may have moved a partition to so few nodes that only its one copy in sync is promised to survive.
        """
        ...

    async def is_whole(self) -> bool:
        """Return whether every node is ready, every partition has a leader, and every ISR is full."""
        ...
