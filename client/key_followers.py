"""Lets any number of tasks wait for single keys, with one long poll for each partition.

The poll asks the leader which keys have changed since an offset, and gets their fingerprints. Only the followers of
those keys wake up, and read their histories. So an idle follower costs nothing but memory.

A follower may wake up needlessly, but never misses a change. All followers of a partition wake up whenever its changes
are not known: at the first poll, with another leader epoch, after an error, and if the client has fallen behind.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import chain

from ottla.common.tasks import wait_at_most
from ottla.log.model import TopicId
from ottla.protocol.key_hash import key_partition
from ottla.protocol.keys import FINGERPRINT_BYTES, KeyChanges, fingerprint_of

from .cluster.connection import ConnectionLost
from .cluster.tasks import TaskSupervisor
from .errors import OttlaError

PAUSE_S = 0.02
"""The pause between two polls of a partition, in which the changes of a busy one accumulate."""
UNKNOWN_PAUSE_S = 2.0
"""The pause after a poll that has failed, or that a node of 0.5.0 has not understood."""
_NO_OFFSET = (1 << 63) - 1

Poll = Callable[[str, TopicId, int, int], Awaitable[KeyChanges | None]]
"""Waits for the changes of a topic's partition from an offset on. Raises OttlaError."""


@dataclass(slots=True, eq=False)
class _Feed:
    """The followers of one partition, by the fingerprints of their keys. ``partitions`` counts those of the topic."""

    topic: str
    topic_id: TopicId
    partition: int
    partitions: int
    followers: dict[bytes, dict["Follower", None]] = field(default_factory=dict)
    is_over: bool = False

    def wake(self, fingerprints: Iterable[bytes]) -> None:
        for follower in chain.from_iterable(self.followers.get(each, ()) for each in fingerprints):
            follower.changed.set()

    def apply(self, changes: KeyChanges, found: bytes) -> None:
        self.wake(found[at : at + FINGERPRINT_BYTES] for at in range(0, len(found), FINGERPRINT_BYTES))
        if changes.has_marker:
            for follower in chain.from_iterable(self.followers.values()):
                if follower.is_pending:
                    follower.changed.set()


class Follower:
    """Waits for one key. Read the key's history before each ``wait``, and after the last one.

    The end of any transaction wakes it while ``is_pending`` is true. Clear that if no open one has the key.
    """

    __slots__ = ("_join", "changed", "feed", "fingerprint", "is_pending")

    def __init__(self, key: bytes, join: Callable[["Follower"], Awaitable[None]]) -> None:
        self.fingerprint = fingerprint_of(key)
        self.changed = asyncio.Event()
        self.is_pending = True
        self.feed: _Feed | None = None
        self._join = join

    async def wait(self, timeout_s: float) -> bool:
        """Return whether the key may have changed since the last call, within ``timeout_s``. Raises OttlaError."""
        if self.feed is None or self.feed.is_over:
            await self._join(self)
        else:
            await wait_at_most(timeout_s, self.changed.wait())
            if not self.changed.is_set():
                return False
        self.changed.clear()
        self.is_pending = True  # a transaction may end while the history is read
        return True


class KeyFollowers:
    """The followers of one client. ``partitions`` returns the number of a topic's partitions."""

    def __init__(self, poll: Poll, partitions: Callable[[str], Awaitable[int]], tasks: TaskSupervisor) -> None:
        self._poll = poll
        self._partitions = partitions
        self._tasks = tasks
        self._feeds: dict[tuple[TopicId, int, int], _Feed] = {}
        self._is_closed = False

    def close(self) -> None:
        """Make the followers fail. The owner cancels the tasks."""
        self._is_closed = True
        for feed in list(self._feeds.values()):
            self._end(feed)

    @contextmanager
    def following(self, topic: str, topic_id: TopicId, key: bytes) -> Iterator[Follower]:
        async def join(follower: Follower) -> None:
            partitions = await self._partitions(topic)
            if self._is_closed:
                raise ConnectionLost("the client was closed while it waited for a key.", retriable=False)
            place = topic_id, key_partition(key, partitions), partitions
            if (feed := self._feeds.get(place)) is None:
                feed = self._feeds[place] = _Feed(topic, *place)
                self._tasks.start("key-changes", self._run(feed), wakes=False)
            feed.followers.setdefault(follower.fingerprint, {})[follower] = None
            follower.feed = feed

        follower = Follower(key, join)
        try:
            yield follower
        finally:
            if follower.feed is not None:
                del (others := follower.feed.followers[follower.fingerprint])[follower]
                if not others:
                    del follower.feed.followers[follower.fingerprint]

    def _end(self, feed: _Feed) -> None:
        if not feed.is_over:
            feed.is_over = True
            del self._feeds[feed.topic_id, feed.partition, feed.partitions]
            feed.wake(feed.followers)

    async def _run(self, feed: _Feed) -> None:
        start, epoch = _NO_OFFSET, None
        try:
            while feed.followers:
                try:
                    changes = await self._poll(feed.topic, feed.topic_id, feed.partition, start)
                except OttlaError:  # the lookups of the followers report it
                    changes = None
                if changes is None or changes.partitions != feed.partitions:
                    feed.wake(feed.followers)
                    await asyncio.sleep(UNKNOWN_PAUSE_S)
                    return
                if changes.fingerprints is None or changes.leader_epoch != epoch:
                    feed.wake(feed.followers)
                else:
                    feed.apply(changes, changes.fingerprints)
                start, epoch = changes.end, changes.leader_epoch
                await asyncio.sleep(PAUSE_S)
        finally:
            self._end(feed)
