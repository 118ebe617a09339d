"""`ottla upgrade finalize`: raises the cluster's level by one, when every node runs the new release."""

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from ottla.client.errors import OttlaError

from ..options import confirm
from ..output import talk
from ..problems import NotFound
from ..sdk import describe_cluster, with_client
from .upgrade import answers_of, hindrances, is_usable, level_of, next_level

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client

SEAL_WAIT_S = 10.0
POLL_S = 0.1


def finalize(servers: str, without: Sequence[int], yes: bool) -> None:
    """Ask for confirmation, save copies of the metadata, and raise the level. Raises OttlaError if a node is unfit."""
    cluster = with_client(servers, describe_cluster)
    target = next_level(cluster)
    if target is None:
        talk(f"Nothing changed: the cluster is at level {level_of(cluster)}, and no node knows a higher one.")
        return
    check(cluster, target, without)
    gone = f" The cluster forgets {_named(without)}: they can never come back." if without else ""
    confirm(f"Raise the cluster to level {target}? No node can go back to the old release then.{gone}", yes)
    with_client(servers, lambda client: _carry_out(client, target, without))
    if all(told.levels[1] > target for _, told in answers_of(cluster)):
        talk(f"Levels rise one at a time. For level {target + 1}, type again: ottla upgrade finalize")


def check(cluster: "ClusterDescription", target: int, without: Sequence[int]) -> None:
    """Raise OttlaError if a node that is not in ``without`` is silent or old, and NotFound for an unknown node."""
    known = {int(node.endpoint.broker_id) for node in cluster.nodes}
    if unknown := sorted({*without} - known):
        raise NotFound(f"there is no node {unknown[0]}", hint="List all nodes: ottla node ls")
    if alive := [number for number, _ in answers_of(cluster) if number in without]:
        raise OttlaError(f"{_named(alive)} still runs.", code="OTTLA-INVALID-REQUEST", hint="Stop it first.")
    if missing := hindrances(cluster, target, without):
        raise OttlaError(
            f"the cluster cannot use level {target} yet: {' '.join(missing)}", code="OTTLA-UNSUPPORTED-VERSION"
        )


async def _carry_out(client: "Client", target: int, without: Sequence[int]) -> None:
    for number, path in (await client.admin.finalize_upgrade(without=without)).items():
        talk(f"n{number} saved the metadata in {path}")
    talk(f"The cluster is at level {target}.")
    for _ in range(round(SEAL_WAIT_S / POLL_S)):
        if is_usable(await describe_cluster(client), target):
            return
        await asyncio.sleep(POLL_S)
    talk("What it brings can be used when all nodes have sealed their data directories: ottla upgrade status")


def _named(numbers: Sequence[int]) -> str:
    return ", ".join(f"n{number}" for number in numbers)
