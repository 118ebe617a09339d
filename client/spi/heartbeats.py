"""Heartbeats for a member of a classic group whose event loop is blocked, sent from another event loop."""

from typing import Any

from ottla.protocol.classic_groups import HeartbeatRequest, HeartbeatResponse

from ..cluster.coordinator import GroupCoordinatorClient
from ..cluster.metadata import Cluster
from ..group_consumer import GroupConsumer

TIMEOUT_S = 5.0


async def send_heartbeat(cluster: Cluster, consumer: GroupConsumer[Any, Any]) -> None:
    """Send a heartbeat for a consumer of another event loop. ``cluster`` belongs to the calling loop.

    The response is ignored, since the consumer's own next heartbeat gets the same response. Raises OttlaError.
    """
    who = consumer._membership.identity()
    if consumer.group is not None and who.member_id and who.epoch is not None:
        request = HeartbeatRequest(consumer.group, who.epoch, who.member_id, who.instance_id)
        await GroupCoordinatorClient(cluster, consumer.group).ask(request, HeartbeatResponse, timeout_s=TIMEOUT_S)
