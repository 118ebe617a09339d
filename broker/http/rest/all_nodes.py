"""Asks all nodes the same in the caller's name, since a browser can only ask the one that it has opened."""

import asyncio
from typing import TypeVar

from ottla.client.cluster.metadata import Cluster
from ottla.client.errors import NotAuthorized, RequestFailed, error_for
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.errors import OttlaError
from ottla.protocol.features import NODE_REQUESTS_LEVEL
from ottla.protocol.records import ErrorResponse, Request, Response
from ottla.raft.metadata.levels import level_to_use

from .answers import Unanswered
from .door import RestContext

TIMEOUT_S = 2.0
AnswerT = TypeVar("AnswerT", bound=Response)


async def ask_all(
    door: RestContext, request: Request, answer: type[AnswerT], only: BrokerId | None = None
) -> tuple[dict[BrokerId, AnswerT], list[Unanswered]]:
    """Return the answer of each node, or with ``only`` that of this one, and the nodes that did not answer.

    Raises NotAuthorized if the caller lacks the permission, and RequestFailed if the cluster's level is too low.
    """
    if level_to_use(door.around.image()) < NODE_REQUESTS_LEVEL:
        why = f"nodes tell each other this from level {NODE_REQUESTS_LEVEL} on: ottla upgrade finalize"
        raise RequestFailed(ErrorCode.UNSUPPORTED_VERSION, why)
    cluster = (await door.client()).cluster
    await cluster.refresh()
    brokers = [
        each.broker_id for each in cluster.brokers.values() if not each.fenced and only in (None, each.broker_id)
    ]
    found = dict(zip(brokers, await asyncio.gather(*(_ask(cluster, each, request) for each in brokers)), strict=True))
    silent = [Unanswered(broker, _why(each)) for broker, each in found.items() if not isinstance(each, answer)]
    return {broker: each for broker, each in found.items() if isinstance(each, answer)}, silent


def _why(given: Response | str) -> str:
    """Return why this is no answer. Raises NotAuthorized."""
    if isinstance(given, ErrorResponse):
        error = error_for(given.error, given.message)
        if isinstance(error, NotAuthorized):
            raise error
        return str(error)
    return given if isinstance(given, str) else "it has answered something else"


async def _ask(cluster: Cluster, broker: BrokerId, request: Request) -> Response | str:
    """Return a node's answer, or why there is none."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            connection = await cluster.connection(broker, "main")
            return (await connection.request(request, timeout_s=TIMEOUT_S)).message
    except (OttlaError, TimeoutError) as error:
        return str(error) or "it did not answer in time"
