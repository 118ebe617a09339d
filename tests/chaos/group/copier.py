"""A member of a group that copies a topic: each batch and its offsets are one transaction."""

import asyncio
import contextlib
from random import Random

import ottla.client as sdk

from .messages import Order

COPY = "copied"
"""The topic that copiers write."""
BATCH_MAX = 20
TIMEOUT_S = 8.0
"""After this time the coordinator aborts the open transaction of a killed copier."""
SEND_TIMEOUT_S = 10.0
AGAIN_S = 0.3


async def copy(order: Order) -> None:
    dice = Random(f"copier {order.seed}")
    while True:
        with contextlib.suppress(sdk.OttlaError):
            async with sdk.connect(order.servers) as client:
                await _copy(client, order, dice)
        await asyncio.sleep(AGAIN_S)


async def _copy(client: sdk.Client, order: Order, dice: Random) -> None:
    """Copy with one consumer. Raises OttlaError if a program would begin anew."""
    ways = {"protocol": order.protocol, "session_timeout_s": order.session_s} if order.protocol == "classic" else {}
    async with client.consumer(order.topic, group=order.group, **ways) as consumer:
        async for batch in consumer.batches(BATCH_MAX, 0.05):
            with contextlib.suppress(sdk.TransactionAborted):  # then the same records come again
                async with client.transaction(
                    order.transactional_id,
                    consumer=consumer,
                    timeout_s=TIMEOUT_S,
                    delivery_timeout_s=SEND_TIMEOUT_S,
                    linger_ms=1,
                ) as transaction:
                    for record in batch:
                        transaction.send_nowait(COPY, value=record.value, partition=record.partition)
                    await asyncio.sleep(dice.choice((0, 0, 0.01, 0.3)))
