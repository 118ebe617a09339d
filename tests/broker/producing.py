"""Produce requests for a broker without a listener."""

import asyncio

from ottla.broker.api.batch_validator import BatchValidator
from ottla.broker.api.produce import DelayedProduce, ProduceContext
from ottla.broker.metrics.node_metrics import Metrics
from ottla.protocol.produce import ProduceResponse

from .small_quorum import OneBroker


def context_of(broker: OneBroker, validator: BatchValidator | None = None) -> ProduceContext:
    manager = broker.manager
    return ProduceContext(manager, validator or BatchValidator(manager.run_blocking, None, manager.clock), Metrics())


async def response_to(pending: DelayedProduce) -> ProduceResponse:
    """Wait for the response. A cancellation acts like a disconnect."""
    future: asyncio.Future[ProduceResponse] = asyncio.get_running_loop().create_future()
    pending.when_done(future.set_result)
    try:
        return await asyncio.shield(future)
    finally:
        pending.forget()
