"""Changes the topic of configs. Any process may do this at any time, with or without workers."""

import asyncio
import random
from collections.abc import Callable
from typing import Any

import msgspec

from ottla.client import Client, Fenced, TransactionAborted, connect
from ottla.client.administration.permissions import check_permission

from .configs import ConfigRecords, Configs
from .groups import WorkerGroup
from .overview import read_configs

TRIES = 20
PAUSE_S = 0.1
PATIENCE_S = 10.0
"""If a process dies in the midst of a change, others see no further changes for this time."""

DecideConfigChange = Callable[[Configs], ConfigRecords]
"""Reads the connectors, and returns what is to be written. May raise an error."""


def encoded(value: Any) -> bytes | None:
    """Return the value of a record."""
    return None if value is None else msgspec.json.encode(value)


async def change(servers: str, group: WorkerGroup, decide: DecideConfigChange) -> int:
    """Write what ``decide`` returns for the newest connectors, and return the last offset, or -1 without a change."""
    return await change_through(lambda: connect(servers), group, decide)


async def check_may_change(client: Client, group: WorkerGroup) -> None:
    """Raise NotAuthorized if the client lacks a permission that ``change`` needs."""
    await check_permission(client.cluster, "write", "transactional-id", _transactional_id(group))
    await check_permission(client.cluster, "write", "topic", group.configs)


def _transactional_id(group: WorkerGroup) -> str:
    return f"connect-cluster-{group.name}"


async def change_through(new_client: Callable[[], Client], group: WorkerGroup, decide: DecideConfigChange) -> int:
    """Do what ``change`` does. ``new_client`` makes a client for each attempt.

    Each change takes over one transactional id. So if two processes change something at once, one of them cannot
    commit, and decides again.
    """
    for _ in range(TRIES):
        try:
            async with new_client() as client:
                async with client.transaction(_transactional_id(group), timeout_s=PATIENCE_S) as transaction:
                    records = decide(await read_configs(client, group))
                    sent = [
                        transaction.send_nowait(group.configs, encoded(value), key=key.encode())
                        for key, value in records.items()
                    ]
                    offsets = [(await each).offset or 0 for each in sent]
                return max(offsets, default=-1)
        except (Fenced, TransactionAborted) as error:
            if not isinstance(error, Fenced) and not isinstance(error.__cause__, Fenced):
                raise
        await asyncio.sleep(PAUSE_S * random.random())
    raise TransactionAborted("other processes change connectors all the time.")
