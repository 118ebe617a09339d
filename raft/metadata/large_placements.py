"""Places the replicas of a large topic in an executor, before its command is proposed.

A placement takes time in proportion to partitions times brokers. In the state machine, placing 10,000 partitions would
stall a cluster of 100 nodes for seconds. A small topic is still placed by the state machine, which sees the load of all
earlier topics, even of those that are created concurrently.
"""

from msgspec.structs import replace

from ottla.common.scheduling import RunBlocking

from .commands import Body, CreatePartitions, CreateTopic
from .state_machine import MetadataStateMachine
from .topic_decisions import placement_of

PAIRS_MAX = 5_000
"""The largest product of partitions and brokers that a decision places by itself. That takes 15 ms."""


async def with_placement(body: Body, machine: MetadataStateMachine, run_blocking: RunBlocking) -> Body:
    """Precompute the replica placement of a command that creates many partitions. Others are returned unchanged."""
    if not isinstance(body, CreateTopic | CreatePartitions):
        return body
    placement = placement_of(machine.image, machine.replicas, body)
    if placement is None or placement.partition_count * len(placement.brokers) <= PAIRS_MAX:
        return body
    return replace(body, placed=await run_blocking(placement.compute))
