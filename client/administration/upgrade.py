"""Finishes the upgrade of a cluster, and removes nodes that are gone for good."""

import asyncio
from collections.abc import Collection

from ottla.log.environment.chance import new_id
from ottla.log.model import BrokerId
from ottla.protocol.admin import ConfigsAltered, MetadataSaved, RetireNodeRequest, SaveMetadataRequest, SetLevelRequest
from ottla.protocol.records import Request

from ..cluster.metadata import Cluster
from .configs import CHANGE_TIMEOUT_S, TIMEOUT_S, refusal


async def set_level(cluster: Cluster, level: int, without: Collection[BrokerId]) -> dict[int, str]:
    """Save a copy of the metadata on all other nodes, then raise the cluster's level. Returns the files by node."""
    members = [broker for broker in cluster.brokers if broker not in without]
    copies = await asyncio.gather(*(_save(cluster, broker) for broker in members))
    await _change_cluster(cluster, SetLevelRequest(level, tuple(without)))
    return dict(zip(map(int, members), copies, strict=True))


async def retire(cluster: Cluster, node: BrokerId) -> None:
    """Remove a stopped node from the cluster."""
    await _change_cluster(cluster, RetireNodeRequest(node, new_id(cluster.chance)))


async def _save(cluster: Cluster, broker: BrokerId) -> str:
    connection = await cluster.connection(broker, "main")
    response = (await connection.request(SaveMetadataRequest(), timeout_s=TIMEOUT_S)).message
    if not isinstance(response, MetadataSaved):
        raise refusal(response)
    return response.path


async def _change_cluster(cluster: Cluster, request: Request) -> None:
    response, _ = await cluster.ask_any(request, timeout_s=TIMEOUT_S, attempt_s=CHANGE_TIMEOUT_S)
    if not isinstance(response, ConfigsAltered):
        raise refusal(response)
    cluster.saw_index(response.metadata_index)
