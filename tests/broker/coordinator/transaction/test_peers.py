"""The streams over which brokers ask each other about transactions."""

import pytest

from ottla.broker.peers.controller_channel import LinkLost
from ottla.broker.peers.coordinator_messages import (
    CoordinatorRequest,
    CoordinatorResponse,
    FindTransactionsRequest,
    FindTransactionsResponse,
)
from ottla.broker.peers.node_streams import CoordinatorClient
from ottla.protocol.error_codes import ErrorCode
from tests.broker.small_quorum import A, B

QUESTION, ANSWER = FindTransactionsRequest((), ()), FindTransactionsResponse(ErrorCode.NONE)


class Link:
    """A stream to another broker. Unless it ``carries`` messages, no answer comes, and no error either."""

    def __init__(self, carries: bool) -> None:
        self.closed = False
        self._carries = carries

    async def call(self, question: CoordinatorRequest) -> CoordinatorResponse:
        if not self._carries:
            raise LinkLost("no answer in time")
        return ANSWER

    def close(self) -> None:
        self.closed = True


async def test_a_stream_without_responses_is_replaced() -> None:
    links = [Link(carries=False), Link(carries=True)]
    dialed: list[Link] = []

    async def dial(broker: object) -> Link:
        dialed.append(links[len(dialed)])
        return dialed[-1]

    peers = CoordinatorClient(A, dial, None)  # type: ignore[arg-type]
    with pytest.raises(LinkLost):
        await peers.send(B, QUESTION)
    assert [await peers.send(B, QUESTION) for _ in range(2)] == [ANSWER] * 2
    assert dialed == links
    assert [link.closed for link in links] == [True, False]


async def test_a_node_that_stops_opens_no_more_links() -> None:
    async def dial(broker: object) -> Link:
        raise AssertionError(broker)

    peers = CoordinatorClient(A, dial, None)  # type: ignore[arg-type]
    await peers.close()
    with pytest.raises(LinkLost):
        await peers.send(B, QUESTION)
