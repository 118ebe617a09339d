"""A cluster in mode on, whose users' names are their passwords."""

import asyncio
import shlex
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import pytest

from ottla.cli.main import run as command
from ottla.client import Client, OttlaError, connect, sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import until


class Shared:
    """The cluster, and the means to act as its users."""

    def __init__(self, running: LocalCluster, directory: Path) -> None:
        self.running, self.servers, self._directory = running, ",".join(running), directory

    def client(self, user: str = "admin") -> Client:
        return connect(self.servers, user=user, password=user)

    def environment(self, user: str) -> dict[str, str]:
        (password := self._directory / f"{user}.password").write_text(user)
        return {"OTTLA_USER": user, "OTTLA_PASSWORD_FILE": str(password), "OTTLA_SERVERS": self.servers}

    @contextmanager
    def login(self, user: str) -> Iterator[None]:
        """Let the clients that are created in this block log in as a user."""
        with pytest.MonkeyPatch.context() as patch:
            for name, value in self.environment(user).items():
                patch.setenv(name, value)
            yield

    async def command(self, user: str, line: str) -> int:
        with self.login(user):
            return await asyncio.to_thread(command, shlex.split(line))

    async def add_user(self, user: str, *, is_team: bool = False) -> None:
        async with self.client() as admin:
            await admin.admin.add_user(user, user)
            if is_team:
                await admin.admin.grant(user, "team", [f"{user}.*"])

    async def follow_advice(self, hint: str) -> list[str]:
        """Run the commands in a hint, and return them."""
        lines = [line.partition("ottla ")[2] for line in hint.splitlines() if "ottla acl grant" in line]
        assert {await self.command("admin", line) for line in lines} == {0}
        return lines

    async def values(self, topic: str) -> list[bytes | None]:
        async with self.client() as admin:
            if topic not in {each.name for each in await admin.admin.list_topics(current=True)}:
                return []
            return await values(admin, topic)

    async def has(self, topic: str, value: bytes, task: "asyncio.Task[Any]") -> None:
        """Wait until a topic has a record with this text, or raise the error of the task that is to write it."""

        async def is_there() -> bool:
            if task.done():
                task.result()
            return any(value in (each or b"") for each in await self.values(topic))

        await until(is_there)


async def values(client: Client, topic: str) -> list[bytes | None]:
    async with client.consumer(topic) as consumer:
        return [record.value async for record in consumer.read_to_end()]


@contextmanager
def shared_cluster(directory: Path) -> Iterator[Shared]:
    (secret := directory / "cluster.key").write_text("0123456789abcdef" * 2)
    with cluster(secret_file=str(secret), num_partitions=1, group_initial_rebalance_delay_ms=0) as running:
        with sync.connect(running) as client:
            client.admin.add_user("admin", "admin", is_super=True)
            client.admin.set_security_mode("on")
        yield Shared(running, directory)


@asynccontextmanager
async def in_background(work: Coroutine[Any, Any, None]) -> AsyncIterator["asyncio.Task[None]"]:
    task = asyncio.create_task(work)
    try:
        yield task
    finally:
        task.cancel()
        (outcome,) = await asyncio.gather(task, return_exceptions=True)
        assert isinstance(outcome, asyncio.CancelledError | OttlaError | None), outcome
