"""A commit that is cancelled may have been stored."""

import asyncio
from types import SimpleNamespace

from ottla.client.group.commits import Commits, MemberIdentity, OffsetAndMetadata
from ottla.log.model import TopicPartition

from ...log.builders import HandClock


async def test_the_stored_offset_is_unknown_after_a_cancelled_commit():
    key, sent = TopicPartition("t", 0), asyncio.Event()

    async def ask(*request, timeout_s):
        sent.set()
        await asyncio.Event().wait()

    coordinator = SimpleNamespace(cluster=SimpleNamespace(clock=HandClock()), group="g", ask=ask)
    commits = Commits(coordinator, lambda: MemberIdentity("m", 1), lambda: {key}, lambda: None)
    commits.stored[key] = 21
    task = asyncio.create_task(commits.commit({key: OffsetAndMetadata(20)}, timeout_s=1))
    await sent.wait()
    task.cancel()
    await asyncio.wait([task])
    assert key not in commits.stored
