"""The requests of a member to its coordinator about offsets."""

from types import SimpleNamespace
from typing import Any

from ottla.client.group.commits import Commits, MemberIdentity
from ottla.log.model import TopicPartition
from ottla.protocol.committed_offsets import FetchedOffset, OffsetFetchRequest, OffsetFetchResponse
from ottla.protocol.error_codes import ErrorCode

KEYS = frozenset(TopicPartition(topic, number) for topic in ("orders", "bills", "letters") for number in range(20))


class Coordinator:
    """A coordinator without any commits."""

    group, is_stale = "readers", False
    cluster = SimpleNamespace()

    def __init__(self) -> None:
        self.asked: list[OffsetFetchRequest] = []

    async def ask(self, request: OffsetFetchRequest, response_type: Any, *, timeout_s: float) -> OffsetFetchResponse:
        self.asked.append(request)
        return OffsetFetchResponse(
            ErrorCode.NONE, tuple(FetchedOffset(each.topic, each.partition) for each in request.partitions or ())
        )


async def test_what_is_asked_has_an_order_that_no_hash_decides() -> None:
    coordinator = Coordinator()
    commits = Commits(coordinator, lambda: MemberIdentity("m", 1), lambda: KEYS, lambda: None)  # type: ignore[arg-type]
    assert set(await commits.fetch(KEYS)) == KEYS
    (request,) = coordinator.asked
    assert [(each.topic, each.partition) for each in request.partitions or ()] == sorted(KEYS)
