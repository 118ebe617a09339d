"""A broker with a flush policy, and writes to it."""

import asyncio

from ottla.broker.api.batch_validator import BatchSource
from ottla.broker.api.produce import DelayedProduce
from ottla.protocol.produce import ProduceRequest
from ottla.raft.metadata.commands import AlterConfigs, ConfigChange
from ottla.raft.metadata.feature_levels import NEWEST

from ..producing import context_of, response_to
from ..small_quorum import TOPIC, A, OneBroker, SmallQuorum, a_batch


def set_config(broker: OneBroker, **configs: str | None) -> None:
    changes = tuple(
        ConfigChange(key.replace("_", "."), "set" if value else "delete", value or "") for key, value in configs.items()
    )
    broker.quorum.decide(AlterConfigs(TOPIC, "", changes, level=NEWEST))
    broker.manager.apply_image(broker.quorum.image)


async def a_broker(*replicas, **configs: str) -> OneBroker:  # type: ignore[no-untyped-def]
    quorum = SmallQuorum(*(replicas or (A,)), flush="os")
    quorum.create("t", TOPIC, *(replicas or (A,)))
    broker = OneBroker(quorum)
    await broker.start()
    set_config(broker, **configs)
    await idle()
    return broker


async def idle() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


def produce(broker: OneBroker, acks: int = -1) -> asyncio.Task:
    pending = DelayedProduce(context_of(broker), ProduceRequest(acks, 60_000, ()), BatchSource())
    pending.append(TOPIC, 0, a_batch())
    return asyncio.create_task(response_to(pending))
