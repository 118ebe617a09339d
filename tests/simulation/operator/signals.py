"""What an operator can do and see: start and stop nodes, type commands, and wait for the signals of the guides.

The operator learns nothing from the memory of a node. Signals are requested over HTTP, and commands make the calls of
the `ottla` command. Each wait ends at the first positive response, and is a Violation if none comes within SIGNAL_S.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from random import Random
from typing import TypeVar

import aiohttp

from ottla.broker.diagnosis.membership import responses_of
from ottla.broker.server.second_cluster import CODE as SECOND_CLUSTER
from ottla.client.client import Client, connect
from ottla.client.errors import OttlaError

from ..crashing_storage import CrashingStorage
from ..world import PORT, Member, SimulatedCluster, Violation, write_secret

T = TypeVar("T")
SIGNAL_S = 120.0
POLL_FIRST_S, POLL_MAX_S = 0.02, 0.25
REQUEST_S = 2.0


class Terminal:
    """The operator's access to the machines of a cluster."""

    def __init__(self, cluster: SimulatedCluster, session: aiohttp.ClientSession, rng: Random) -> None:
        self.cluster = cluster
        self.session = session
        self._rng = rng
        self._machines = len(cluster.members)
        self._in_doubt: set[str] = set()  # hosts that were not settled since their start; commands avoid them

    @property
    def members(self) -> list[Member]:
        return list(self.cluster.members.values())

    def say(self, *words: object) -> None:
        """Note a step in the trace."""
        self.cluster.loop.trace.record("operator", *words, shown=True)

    # --- machines ----------------------------------------------------------------------------------------------------

    def start(self, member: Member) -> None:
        self._in_doubt.add(member.host)
        self.cluster.start(member.host)

    async def stop(self, member: Member) -> None:
        """Stop a node with SIGTERM, or sometimes with kill -9, as a service manager does after its timeout."""
        if self._rng.random() < 0.25:
            self.cluster.kill(member.host)
        else:
            await self.cluster.stop(member.host)

    def empty_disk(self, member: Member) -> CrashingStorage:
        """Give a stopped node an empty disk, and return the one that it had."""
        self.say("empty disk", member.host)
        old, member.storage = member.storage, self._new_disk()
        return old

    def add_machine(self) -> Member:
        """Return a new machine, whose --join names the present nodes."""
        self._machines += 1
        host, address = f"b{self._machines}", f"10.0.0.{self._machines}"
        member = Member(host, f"{address}:{PORT}", self._new_disk())
        self.join_the_others(member)
        self.cluster.members[host], self.cluster.loop.network.hosts[address] = member, host
        return member

    def _new_disk(self) -> CrashingStorage:
        storage = CrashingStorage(self._rng.getrandbits(32))
        write_secret(storage)
        return storage

    def join_the_others(self, member: Member) -> None:
        """Let a node's --join name all other nodes from its next start on."""
        member.settings["join"] = ",".join(each for each in self.cluster.servers if each != member.address)

    # --- signals -----------------------------------------------------------------------------------------------------

    async def settled(self, member: Member) -> None:
        """Repeat `curl NODE:7080/health/settled` until it succeeds."""
        if (refusal := await self.not_settled_within(member, SIGNAL_S)) is not None:
            raise Violation(f"{member.host} is not settled within {SIGNAL_S:g} s: {refusal}; {self.cluster.describe()}")

    async def not_settled_within(self, member: Member, seconds: float) -> str | None:
        """Return None as soon as the node is settled, or its last response when the time is over or it has ended."""
        loop, pause_s = self.cluster.loop, POLL_FIRST_S
        deadline_s = loop.now + seconds
        while (refusal := await self._get(member, "/health/settled")) is not None:
            self.leave_second_cluster()
            if member.process is None:
                return member.ends[-1]
            if loop.now > deadline_s:
                return refusal
            await asyncio.sleep(pause_s)
            pause_s = min(POLL_MAX_S, pause_s * 1.2)
        self.say("settled", member.host)
        self._in_doubt.discard(member.host)
        return None

    def leave_second_cluster(self) -> None:
        """Do what the message says if a node has stopped because clients stored something in its second cluster."""
        for member in self.members:
            if member.process is None and member.ends and SECOND_CLUSTER in member.ends[-1]:
                member.ends.clear()
                self.empty_disk(member)
                self.join_the_others(member)
                self.start(member)

    async def _get(self, member: Member, path: str) -> str | None:
        try:
            async with asyncio.timeout(REQUEST_S), self.session.get(f"http://{member.address}{path}") as response:
                text = await response.text()
                return None if response.status == 200 else text
        except (aiohttp.ClientError, OSError) as error:
            return repr(error)

    # --- commands ----------------------------------------------------------------------------------------------------

    @property
    def servers(self) -> list[str]:
        """The value of --servers."""
        running = self.cluster.running()
        return [each.address for each in [each for each in running if each.host not in self._in_doubt] or running]

    async def command(self, name: str, work: Callable[[Client], Awaitable[T]]) -> T:
        """Type a command, and again each second while it fails."""
        self.say(name)
        failure = "it does not return"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SIGNAL_S):
                while True:
                    try:
                        async with connect(self.servers) as client:
                            return await work(client)
                    except OttlaError as error:
                        self.say(name, "failed", failure := f"{error.code}: {error}")
                    await asyncio.sleep(1)
        raise Violation(f"`{name}` does not succeed within {SIGNAL_S:g} s: {failure}; {self.cluster.describe()}")

    async def config_set(self, config: dict[str, object]) -> None:
        await self.command(f"config set {config}", lambda client: client.admin.alter_broker_config(None, config))

    async def node_ids(self) -> dict[str, int]:
        """Return the ids of all running nodes by host, from `ottla node ls`."""

        async def ask(client: Client) -> dict[str, int]:
            cluster, hosts = await client.admin.describe_cluster(), self.cluster.loop.network.hosts
            alive = dict(responses_of(cluster))
            endpoints = [node.endpoint for node in cluster.nodes if node.endpoint.broker_id in alive]
            found = {hosts[each.host]: int(each.broker_id) for each in endpoints}
            if missing := [each.host for each in self.cluster.running() if each.host not in found]:
                raise OttlaError(f"the cluster does not list {missing}", code="OTTLA-NODE-AWAY")
            return found

        return await self.command("node ls", ask)
