"""Answers a request for many committed offsets in steps, so that other tasks run in between."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import islice

import msgspec

from ottla.protocol.committed_offsets import FetchedOffset, OffsetFetchRequest, OffsetFetchResponse, OffsetPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.groups import GroupResponse

from ..group.offsets import OffsetMetadataManager

STEP = 1_000
"""Partitions that are looked up at once, which takes a few milliseconds."""


async def fetch_in_steps(
    request: OffsetFetchRequest,
    offsets: OffsetMetadataManager,
    answer: Callable[[OffsetFetchRequest], Awaitable[GroupResponse]],
) -> GroupResponse:
    """Return the committed offsets that the request asks for, or the first error.

    ``answer`` handles a request with few partitions. Commits between the steps may be seen by the later ones.
    """
    held = offsets.places(request.group_id)
    if len(held if request.partitions is None else request.partitions) <= STEP:
        return await answer(request)
    wanted = iter(_sorted(held) if request.partitions is None else request.partitions)
    found: list[FetchedOffset] = []
    while some := tuple(islice(wanted, STEP)):
        response = await answer(msgspec.structs.replace(request, partitions=some))
        if not isinstance(response, OffsetFetchResponse) or response.error is not ErrorCode.NONE:
            return response
        found += (
            each
            for each in response.partitions
            if request.partitions is not None
            or (each.offset, each.pending) != (None, None)
            or each.error is not ErrorCode.NONE
        )
        await asyncio.sleep(0)
    return OffsetFetchResponse(ErrorCode.NONE, tuple(found))


def _sorted(held: Iterable[tuple[str, int]]) -> Iterator[OffsetPartition]:
    """Iterate over partitions by topic and number. Sorting all of them at once would take too long."""
    topics: dict[str, list[int]] = {}
    for topic, partition in held:
        topics.setdefault(topic, []).append(partition)
    return (OffsetPartition(topic, number) for topic in sorted(topics) for number in sorted(topics[topic]))
