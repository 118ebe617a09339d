"""Fetch sessions of consumers (KIP-227): a session remembers a consumer's partitions, and which of them have changed.

This corresponds to Kafka's FetchSession and FetchSessionCache. Every fetch reads through a session. If the client opens
none, it gets one that ends with the request, or stays with the connection as a cache (kafka/apis/fetch.py). Followers
have sessions of their own (replication/replica_session.py).

A partition of a session is *dirty* or *clean*, and only dirty ones are read:

    dirty   it is new, its position or its replica has changed, or its last read had records or an error
    clean   another read would return no records, and the same offsets as the last one

If a read has returned all readable records, the consumer's next fetch offset is their end. Unless the replica has
changed meanwhile, the partition then becomes clean without another read.

Invariants:

* A clean partition watches its replica. The first change makes it dirty and ends the watch, so a session that nobody
  uses costs its replicas nothing.
* A session serves one request at a time, and only on the connection that has opened it.
* The cached sessions together have at most ``partitions_max`` partitions. Beyond that, clients get no session.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeAlias

from ottla.log.model import LeaderEpoch, Offset, TopicId
from ottla.protocol.fetch import FINAL_EPOCH, FetchPartition, FetchRequest, next_epoch

from ..errors import ApiError
from ..replication.replica import Replica

TopicKey: TypeAlias = Any
"""A topic as the client names it: the SDK by its id, a Kafka client by some bytes."""
RefusedTopics: TypeAlias = Mapping[TopicKey, ApiError]

PARTITION_BYTES = 1_000
"""The memory of one cached partition."""
SESSION_PARTITIONS = 4
"""A session itself needs as much memory as so many partitions."""
EVICTION_S = 120.0
"""A session that is not used for this long ends when another one is opened."""


class SessionPartition:
    """One partition of a session. The Kafka listener caches bytes in ``encoded_request`` and ``encoded_result``."""

    __slots__ = (
        "encoded_request",
        "encoded_result",
        "fetch",
        "read_epoch",
        "read_to",
        "replica",
        "sent",
        "session",
        "topic",
    )

    def __init__(self, session: "FetchSession", topic: TopicKey, fetch: FetchPartition) -> None:
        self.session = session
        self.topic = topic
        self.fetch = fetch
        self.replica: Replica | None = None  # of the last read
        # High watermark, last stable offset and log start offset in the last response. None: none yet, or an error.
        self.sent: tuple[Offset | None, Offset | None, Offset | None] | None = None
        # The readable end and the leader epoch at the last read of records. -1: the replica has changed since.
        self.read_to = -1
        self.read_epoch: LeaderEpoch | None = None
        self.encoded_request = b""
        self.encoded_result: bytes | None = None

    def is_at_end(self) -> bool:
        """Return whether the consumer's position is where the log ended at the last read, in the same leader epoch."""
        fetch, epoch = self.fetch, self.read_epoch
        return (
            0 <= self.read_to == fetch.fetch_offset
            and fetch.current_leader_epoch in (None, epoch)
            and fetch.last_fetched_epoch in (None, epoch)
        )

    def readable(self, replica: Replica) -> None:
        """Mark the partition as dirty, and wake the request that waits."""
        session, self.read_to = self.session, -1
        session.dirty[self] = None
        if session.on_dirty is not None:
            session.on_dirty()


class FetchSession:
    """The partitions of one consumer on this broker. ``id`` is 0 if the client does not know of the session."""

    def __init__(self) -> None:
        self.id = 0
        self.next_epoch = FINAL_EPOCH
        self.topics: dict[TopicKey, dict[int, SessionPartition]] = {}
        self.size = 0  # the number of partitions
        self.name_bytes = 0  # of the keys of ``topics``, which the client chooses
        self.dirty: dict[SessionPartition, None] = {}  # in the order in which they are read
        self.refused: RefusedTopics = {}  # the client may not read them
        self.on_dirty: Callable[[], None] | None = None  # set while a request uses the session
        self.used_s = 0.0
        self.cached_size = 0  # as the cache has counted it; 0 if it is not cached
        self.owner: dict[int, FetchSession] = {}  # the sessions of its connection, by id
        self._rack, self._is_committed = "", False  # how the last request has read

    def put(self, topic: TopicKey, fetch: FetchPartition, needs_result: bool = True) -> SessionPartition:
        """Add or update a partition, and return its entry. ``needs_result`` forces a read even at the log's end."""
        partitions = self.topics.get(topic)
        if partitions is None:
            partitions = self.topics[topic] = {}
            self.name_bytes += len(topic)
        entry = partitions.get(fetch.partition)
        if entry is None:
            entry = partitions[fetch.partition] = SessionPartition(self, topic, fetch)
            self.size += 1
        else:
            entry.fetch = fetch
        if needs_result or not entry.is_at_end():
            self.dirty[entry] = None
        else:
            self.dirty.pop(entry, None)
        return entry

    def forget(self, topic: TopicKey, partition: int) -> None:
        partitions = self.topics.get(topic)
        if partitions is None or (entry := partitions.pop(partition, None)) is None:
            return
        if not partitions:
            del self.topics[topic]
            self.name_bytes -= len(topic)
        self.size -= 1
        self.dirty.pop(entry, None)
        if entry.replica is not None:
            entry.replica.unwatch(entry)

    def partitions(self) -> list[SessionPartition]:
        return [entry for partitions in self.topics.values() for entry in partitions.values()]

    @property
    def topic_ids(self) -> list[TopicId]:
        """The topics, for the log of slow requests."""
        return [next(iter(partitions.values())).fetch.topic_id for partitions in self.topics.values()]

    def set_options(self, request: FetchRequest) -> None:
        if request.rack != self._rack or request.committed != self._is_committed:
            self._rack, self._is_committed = request.rack, request.committed
            self.mark_dirty(self.topics)

    def mark_dirty(self, topics: Iterable[TopicKey]) -> None:
        for topic in topics:
            self.dirty.update(dict.fromkeys(self.topics.get(topic, {}).values()))

    def close(self) -> None:
        for entry in self.partitions():
            if entry.replica is not None:
                entry.replica.unwatch(entry)
        self.topics.clear()
        self.dirty.clear()
        self.size = self.name_bytes = 0


class FetchSessionCache:
    """The cache of a node's fetch sessions that outlive their request, ordered from least to most recently used."""

    def __init__(self, bytes_max: int, now_s: Callable[[], float]) -> None:
        self.partitions_max = bytes_max // PARTITION_BYTES
        self._now_s = now_s
        self._sessions: dict[FetchSession, None] = {}
        self._size = 0
        self._last_id = 0
        self._declined = 0

    def retain(self, session: FetchSession) -> bool:
        """Add a session to the cache, or refresh its entry, and return whether it is now cached.

        A session that has no partitions, or too many to fit, is removed instead.
        """
        session.used_s = now_s = self._now_s()
        if not session.cached_size:
            self._evict(now_s - EVICTION_S)
        size = session.size + SESSION_PARTITIONS + session.name_bytes // PARTITION_BYTES
        self._sessions.pop(session, None)
        self._sessions[session] = None
        self._size += size - session.cached_size
        session.cached_size = size
        if session.size and self._size <= self.partitions_max:
            return True
        self._declined += session.size > 0
        self._drop(session)
        return False

    def assign_id(self, session: FetchSession, owner: dict[int, FetchSession]) -> None:
        """Give a cached session a new id, and enter it in ``owner``, the sessions of its connection."""
        self.withdraw_id(session)
        session.id = self._last_id = next_epoch(self._last_id)
        session.next_epoch, session.owner = 1, owner
        owner[session.id] = session

    def withdraw_id(self, session: FetchSession) -> None:
        """Accept no more incremental requests for a session."""
        session.owner.pop(session.id, None)
        session.id = 0

    def remove(self, session: FetchSession) -> None:
        """Remove a session from the cache and close it. If a request is using it, that request closes it."""
        self._drop(session)
        if session.on_dirty is None:
            session.close()

    def release_replicas(self, deleted: set[TopicId]) -> None:
        """Drop the references to the replicas of deleted topics, which an abandoned session would keep in memory."""
        for session in list(self._sessions):
            for topic_id, partitions in list(zip(session.topic_ids, session.topics.values(), strict=True)):
                for entry in list(partitions.values()) if topic_id in deleted else ():
                    if (replica := entry.replica) is not None:
                        replica.unwatch(entry)
                        entry.replica = None
                        entry.readable(replica)

    def _drop(self, session: FetchSession) -> None:
        self.withdraw_id(session)
        self._sessions.pop(session, None)
        self._size -= session.cached_size
        session.cached_size = 0

    def _evict(self, used_before_s: float) -> None:
        while self._sessions and (oldest := next(iter(self._sessions))).used_s < used_before_s:
            self.remove(oldest)

    def gauges(self) -> list[tuple[str, str, float]]:
        partitions = sum(session.size for session in self._sessions)
        return [
            ("ottla_fetch_sessions", "Cached fetch sessions of consumers", float(len(self._sessions))),
            ("ottla_fetch_session_partitions", "Partitions in cached fetch sessions", float(partitions)),
            ("ottla_fetch_sessions_declined", "Fetch sessions that did not fit into the cache", float(self._declined)),
        ]
