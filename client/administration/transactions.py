"""Lists the transactions of all brokers."""

import asyncio
from typing import NamedTuple

from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import ListedTransaction, ListTransactionsRequest, ListTransactionsResponse

from ..cluster.metadata import Cluster
from ..errors import OttlaError
from .configs import TIMEOUT_S, refusal
from .group_descriptions import without_coordinator


class TransactionList(NamedTuple):
    """All transactional ids, by name. If a broker did not answer, it is in ``unanswered`` and its ids are missing."""

    transactions: tuple[ListedTransaction, ...]
    unanswered: dict[BrokerId, str]


async def list_transactions(cluster: Cluster) -> TransactionList:
    """Ask all live brokers. Raises ConnectFailed."""
    await cluster.refresh()
    brokers = [broker.broker_id for broker in cluster.brokers.values() if not broker.fenced]
    answers = await asyncio.gather(*(_list(cluster, broker) for broker in brokers))
    found = sorted((each for some, _ in answers for each in some), key=lambda each: each.transactional_id)
    problems = {broker: problem for _, some in answers for broker, problem in some.items()}
    return TransactionList(tuple(found), problems)


async def _list(cluster: Cluster, broker: BrokerId) -> tuple[tuple[ListedTransaction, ...], dict[BrokerId, str]]:
    """Return a broker's transactions, and by broker the reasons why some are missing."""
    try:
        connection = await cluster.connection(broker, "main")
        response = (await connection.request(ListTransactionsRequest(), timeout_s=TIMEOUT_S)).message
    except OttlaError as error:
        return (), {broker: str(error)}
    if not isinstance(response, ListTransactionsResponse):
        return (), {broker: str(refusal(response))}
    problems = without_coordinator("__transaction_state", response.leaderless)
    if response.error is not ErrorCode.NONE:
        problems[broker] = "it is still loading its transactions."
    return response.transactions, problems
