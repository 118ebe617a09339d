"""Finds the schema ids with which a client has encoded records, and which a failover has lost.

A record gets its schema id when it is encoded, and may then wait in many places: in a batch, for space in the buffer,
for metadata, or on its way from another thread. Nobody could decode it if it reached a new primary that lacks the id.
So each encoder notes its ids here, and after a failover the producer checks records before they join a batch. It is
enough to ask whether an id exists, since the registry of a new primary skips the ids that it may have lost.
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from ottla.protocol.schemas import PREFIX_SIZE, prefix_of

from ..errors import OttlaError

PRUNE_MIN = 1_000


@dataclass(slots=True)
class _Written:
    exists: Callable[[], Awaitable[bool]]
    failovers: int = 0  # their number when the id was last checked
    is_lost: bool = False


class WrittenSchemaIds:
    """The schema ids of each topic's encoded records. ``failovers`` returns how many the client has followed."""

    def __init__(self, failovers: Callable[[], int], is_known: Callable[[str], bool]) -> None:
        self._failovers, self._is_known = failovers, is_known
        self._topics: dict[str, dict[bytes, _Written]] = {}
        self._prune_at = PRUNE_MIN

    def note(self, topic: str, schema_id: int, exists: Callable[[], Awaitable[bool]]) -> None:
        """Note an id before a record gets it. ``exists`` asks the registry of the current primary for it."""
        if len(self._topics) >= self._prune_at:
            self._topics = {name: ids for name, ids in self._topics.items() if self._is_known(name)}
            self._prune_at = 2 * len(self._topics) + PRUNE_MIN
        self._topics.setdefault(topic, {}).setdefault(prefix_of(schema_id), _Written(exists))

    def is_doubted(self, topic: str) -> bool:
        """Return whether a record of the topic may have a lost id."""
        failovers = self._failovers()
        return failovers > 0 and any(it.is_lost or it.failovers < failovers for it in self._of(topic).values())

    def is_checked(self, topic: str) -> bool:
        """Return whether ``check`` has nothing to ask."""
        return self._unchecked(topic) is None

    async def check(self, topic: str) -> None:
        """Ask for each id of the topic that was not checked since the last failover. Raises OttlaError."""
        while (written := self._unchecked(topic)) is not None:
            failovers = self._failovers()
            written.is_lost, written.failovers = not await written.exists(), failovers

    def error_for(self, topic: str, contents: Iterable[bytes | None] | None = None) -> OttlaError | None:
        """After ``check``, return an error if one of these keys and values has a lost id. None stands for any."""
        lost = {prefix for prefix, each in self._of(topic).items() if each.is_lost}
        if not lost or (contents is not None and lost.isdisjoint(it[:PREFIX_SIZE] for it in contents if it)):
            return None
        message = f"the failover has lost the schema id of this record for {topic}, so it was not stored."
        return OttlaError(message, code="OTTLA-SCHEMA-NOT-FOUND", hint="Send it again.", retriable=True)

    def _of(self, topic: str) -> dict[bytes, _Written]:
        return self._topics.get(topic, {})

    def _unchecked(self, topic: str) -> _Written | None:
        return next((each for each in self._of(topic).values() if each.failovers < self._failovers()), None)
