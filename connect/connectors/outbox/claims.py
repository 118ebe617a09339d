"""What a relay writes into the columns ``batch`` and ``relay``, and its positions. These are stored formats.

``relay`` has a transactional id. Once the cluster has had a standby, it has a JSON array of that id and a ``Stamp``.
"""

import secrets
from typing import Any, NamedTuple

import msgspec


class Owner(NamedTuple):
    """The cluster to which a table's rows are relayed."""

    lineage: str
    cluster_id: str
    term: int
    is_drill: bool
    is_provisional: bool
    generation: int  # of the origin of the relay's offsets topic, which orders the promotions within a term
    cut_ms: int  # of that origin

    @property
    def rank(self) -> tuple[int, int, bool]:
        return self.term, self.generation, self.is_provisional


class Stamp(NamedTuple):
    """The state of a batch in a table that keeps relayed rows. That of the newest batch names the table's owner."""

    owner: Owner
    database: str  # differs in a copy of the database
    time_ms: int  # the cluster time of the claim, or a time after the commit
    is_sent: bool = False
    is_pruned: bool = False  # only one row is left, without its record
    is_doubtful: bool = False  # the owner may lack this batch and earlier ones


class BatchClaim(NamedTuple):
    """A relay's claim on a batch of rows: the batch's id, and the relay's transactional id."""

    batch: int
    relay: str
    stamp: Stamp | None = None

    @classmethod
    def parse(cls, batch: int, text: str) -> "BatchClaim":
        return cls(batch, *_STAMPED.decode(text)) if text.startswith('["') else cls(batch, text)

    @property
    def text(self) -> str:
        """The value of the column ``relay``."""
        return self.relay if self.stamp is None else msgspec.json.encode((self.relay, self.stamp)).decode()

    @property
    def is_kept(self) -> bool:
        return self.stamp is not None and self.stamp.is_sent

    @property
    def is_pruned(self) -> bool:
        return self.stamp is not None and self.stamp.is_pruned

    def restamped(self, **changes: Any) -> "BatchClaim":
        assert self.stamp is not None
        return self._replace(stamp=self.stamp._replace(**changes))

    @property
    def sent(self) -> dict[str, Any]:
        """The position after the batch is sent. It has text, since many readers of JSON round large numbers."""
        return self._position("batch")

    @property
    def withdrawn(self) -> dict[str, Any]:
        """The position that says that the batch was not sent, and never will be."""
        return self._position("withdrawn")

    def _position(self, outcome: str) -> dict[str, Any]:
        return {outcome: str(self.batch)} if self.stamp is None else {outcome: str(self.batch), "ordered": True}

    def is_within(self, position: Any) -> bool:
        """Whether a cluster has this batch, if that is the position of the batch's relay there."""
        return ordered_id(position) > self.batch or (position or {}).get("batch") == str(self.batch)


_STAMPED = msgspec.json.Decoder(tuple[str, Stamp])


def ordered_id(position: Any) -> int:
    """Return the batch id in a position, or 0 if it may be one of the unordered ids of release 0.4.0."""
    is_ordered = isinstance(position, dict) and position.get("ordered")
    return int(position.get("batch") or position["withdrawn"]) if is_ordered else 0


def next_batch_id(above: int, now_ms: int) -> int:
    """Return a random id above another. The time keeps ids rising if a table is emptied or restored."""
    return max(above, now_ms << 19) + 1 + secrets.randbelow(1 << 24)
