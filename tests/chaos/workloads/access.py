"""Users whose accounts and permissions change while they write and read.

Each user has an operator, who grants and revokes permissions, and removes and adds the account. A change that was not
confirmed is tried again, so the history has the time from which it certainly holds.
"""

import asyncio
import contextlib
import itertools
from typing import ClassVar

from ottla.client.client import Client, connect
from ottla.client.errors import AuthenticationFailed, NotAuthorized, OttlaError, RequestFailed
from ottla.client.producer import Producer
from ottla.protocol.error_codes import ErrorCode

from ..stage import Stage, rng

TOPIC, PARTITIONS = "guarded", 2
ADMIN, PASSWORD = "admin", "correct horse"
USERS = 4
CHANGES = ("write", "read", "read", "user")
CHANGE_EVERY_S = 4.0
ATTEMPT_S = 10.0
READ_S = 1.0
RETRY_S = 0.2
CLOSE_S = 5.0
FIRST_OPERATOR = 1000
"""Clients have smaller process numbers."""


class AccessWorkload:
    name = "access"
    expected_f = ("access-write", "access-read", "access-change")
    facts: ClassVar[dict[str, object]] = {}
    secured = True  # the nodes have a secret, so that the cluster can check permissions
    not_kinds = ("member",)  # these operators have no login

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._values = itertools.count()
        self._stopping = False
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        await self._stage.spawn(self._secure())
        operators = [self._stage.spawn(self._operate(number)) for number in range(USERS)]
        clients = [self._stage.spawn(self._work(number)) for number in range(max(USERS, self._stage.clients))]
        self._tasks = operators + clients

    async def stop(self) -> None:
        self._stopping = True
        await asyncio.gather(*self._tasks)

    async def verify(self) -> None:
        """Give all permissions to all users, who must then be able to use them."""
        await self._stage.spawn(self._verify())

    async def _secure(self) -> None:
        async with connect(self._stage.servers) as client:
            await client.admin.create_topic(TOPIC, partitions=PARTITIONS, replication=3)
            await client.admin.add_user(ADMIN, PASSWORD, is_super=True)
            for number in range(USERS):
                await client.admin.add_user(f"u{number}", PASSWORD)
            await client.admin.set_security_mode("on", plain_text=True)

    async def _verify(self) -> None:
        async with self._login(ADMIN) as client:
            for number in range(USERS):
                await self._change(client, number, {"user": True, "write": True, "read": True})
        await asyncio.sleep(2)
        for number in range(USERS):
            async with self._login(f"u{number}") as client, client.producer(linger_ms=0) as producer:
                await self._write(producer, number, f"u{number}")
                await self._read(client, number, f"u{number}")

    def _login(self, user: str) -> Client:
        return connect(self._stage.servers, user=user, password=PASSWORD)

    # --- operators ---------------------------------------------------------------------------------------------------

    async def _operate(self, number: int) -> None:
        """Change one thing of the user at a time."""
        dice = rng(self._stage, f"operator {number}")
        rights = {"user": True, "write": False, "read": False}
        async with contextlib.AsyncExitStack() as stack:
            client = await self._enter(stack, ADMIN)
            while not self._stopping:
                what = dice.choice(CHANGES)
                rights = {**rights, what: not rights[what]}
                await self._change(client, number, rights)
                await asyncio.sleep(dice.expovariate(1 / CHANGE_EVERY_S))

    async def _enter(self, stack: contextlib.AsyncExitStack, user: str) -> Client:
        while True:
            client = self._login(user)
            try:
                return await stack.enter_async_context(client)
            except OttlaError:
                await asyncio.sleep(RETRY_S)

    async def _change(self, client: Client, number: int, rights: dict[str, bool]) -> None:
        name = f"u{number}"
        reported = {
            "user": name,
            "write": rights["user"] and rights["write"],
            "read": rights["user"] and rights["read"],
        }
        op = self._stage.history.invoke(FIRST_OPERATOR + number, "access-change", reported)
        while True:
            try:
                async with asyncio.timeout(ATTEMPT_S):
                    await self._set(client, name, rights)
            except OttlaError, TimeoutError:
                await asyncio.sleep(RETRY_S)
            else:
                break
        self._stage.history.complete(op, "ok", reported)

    async def _set(self, client: Client, name: str, rights: dict[str, bool]) -> None:
        """Bring about this state from any other one, since an earlier attempt may have succeeded without an answer."""
        for right in ("write", "read"):
            change = client.admin.grant if rights[right] else client.admin.revoke
            await change(name, right, f"topic:{TOPIC}")
        try:
            if rights["user"]:
                await client.admin.add_user(name, PASSWORD)
            else:
                await client.admin.remove_user(name)
        except RequestFailed as error:
            if error.error not in (ErrorCode.DUPLICATE_RESOURCE, ErrorCode.RESOURCE_NOT_FOUND):
                raise

    # --- users -------------------------------------------------------------------------------------------------------

    async def _work(self, process: int) -> None:
        user = f"u{process % USERS}"
        dice = rng(self._stage, f"access {process}")
        pause_s = self._stage.clients / self._stage.rate
        while not self._stopping:
            client = self._login(user)
            try:
                await client.__aenter__()
                async with client.producer(linger_ms=0, delivery_timeout_s=ATTEMPT_S) as producer:
                    while not self._stopping:
                        if dice.random() < 0.6:
                            await self._write(producer, process, user)
                        else:
                            await self._read(client, process, user)
                        await asyncio.sleep(dice.uniform(0, 2 * pause_s))
            except OttlaError:
                await asyncio.sleep(RETRY_S)
            finally:
                with contextlib.suppress(OttlaError, TimeoutError):
                    async with asyncio.timeout(CLOSE_S):
                        await client.close()

    async def _write(self, producer: Producer, process: int, user: str) -> None:
        value = next(self._values)
        reported = {"user": user, "value": value}
        op = self._stage.history.invoke(process, "access-write", reported)
        try:
            await producer.send(TOPIC, value=b"%d" % value, partition=value % PARTITIONS)
        except (NotAuthorized, AuthenticationFailed) as error:
            self._stage.history.complete(op, "fail", reported, error=f"refused: {error}"[:200])
        except OttlaError as error:
            self._stage.history.complete(op, "info", reported, error=f"{error.code}: {error}"[:200])
            raise
        else:
            self._stage.history.complete(op, "ok", reported)

    async def _read(self, client: Client, process: int, user: str) -> None:
        """Read the newest records, and wait for more: a permission may end meanwhile."""
        op = self._stage.history.invoke(process, "access-read", {"user": user})
        values: list[int] = []
        try:
            async with client.consumer(TOPIC, request_timeout_s=ATTEMPT_S) as consumer:
                await consumer.seek_to_last(5)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(READ_S):
                        async for record in consumer:
                            values.append(int(record.value))
        except (NotAuthorized, AuthenticationFailed) as error:
            reported = {"user": user, "values": values}
            self._stage.history.complete(op, "ok" if values else "fail", reported, error=f"refused: {error}"[:200])
        except OttlaError as error:
            self._stage.history.complete(op, "info", {"user": user, "values": values}, error=f"{error}"[:200])
            raise
        else:
            self._stage.history.complete(op, "ok", {"user": user, "values": values})
