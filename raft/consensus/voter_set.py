"""The quorum's voter sets, and their history as voter records in the Raft log. No I/O.

A record has the whole set, never a change to it. It takes effect on a node as soon as it is in that node's log,
committed or not, and also decides the commit of earlier entries (Raft thesis, 4.1). If the record is truncated, the
previous set applies again. Two sets in a row differ by one voter or by addresses, so a majority of one always overlaps
a majority of the next.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Literal, NamedTuple

import msgspec
from pysyncobj.syncobj import _COMMAND_TYPE

VOTERS = _COMMAND_TYPE.MEMBERSHIP
"""The kind of an entry with the voters, its first byte."""
VOTERS_MAX = 9
"""Above the seven that ``quorum.voters`` allows, since a voter may be added before another one is removed."""


class VoterEndpoint(NamedTuple):
    """Address of a voter, and the id of its data directory, which proves its identity (None: not checked)."""

    host: str
    port: int
    directory_id: str | None = None

    @property
    def url(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"http://{host}:{self.port}"


class _Record(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    format: Literal[1]
    voters: tuple[tuple[int, str | None, str, int], ...]  # node id, directory id, host, port; by node id


class BadVoters(ValueError):
    """A voter record cannot be decoded, or is not a legal change from the previous voter set."""


class VoterSet(Mapping[int, VoterEndpoint]):
    """An immutable set of voters, as a mapping from node id to endpoint."""

    __slots__ = ("_endpoints",)

    def __init__(self, endpoints: Mapping[int, VoterEndpoint]) -> None:
        self._endpoints = {node_id: endpoints[node_id] for node_id in sorted(endpoints)}

    def __getitem__(self, node_id: int) -> VoterEndpoint:
        return self._endpoints[node_id]

    def __iter__(self) -> Iterator[int]:
        return iter(self._endpoints)

    def __len__(self) -> int:
        return len(self._endpoints)

    def __repr__(self) -> str:
        return f"VoterSet({', '.join(map(str, self))})"

    def is_majority(self, nodes: Collection[int]) -> bool:
        """Return whether ``nodes`` include more than half of the voters. Non-voters among them do not count."""
        return 2 * sum(node_id in self._endpoints for node_id in nodes) > len(self._endpoints)

    def with_voter(self, node_id: int, endpoint: VoterEndpoint) -> "VoterSet":
        return VoterSet({**self._endpoints, node_id: endpoint})

    def without(self, node_id: int) -> "VoterSet":
        return VoterSet({other: endpoint for other, endpoint in self.items() if other != node_id})

    def transition_error(self, wanted: "VoterSet") -> str | None:
        """Return why ``wanted`` cannot follow this set, or None if it can."""
        if not 0 < len(wanted) <= VOTERS_MAX:
            return f"a quorum has 1 to {VOTERS_MAX} voters, not {len(wanted)}"
        changed = self.keys() ^ wanted.keys()
        if len(changed) > 1:
            return f"only one voter can be added or removed at a time, not {', '.join(map(str, sorted(changed)))}"
        for node_id in self.keys() & wanted.keys():
            if self[node_id].directory_id != wanted[node_id].directory_id:
                return f"the vote of node {node_id} belongs to its data directory"
        return None

    def encoded(self) -> bytes:
        """Encode the set for a Raft log entry. Equal sets give equal bytes."""
        voters = tuple((number, known.directory_id, known.host, known.port) for number, known in self.items())
        return msgspec.msgpack.encode(_Record(1, voters))

    @classmethod
    def decoded(cls, data: bytes | memoryview) -> "VoterSet":
        """Decode the result of ``encoded``. Raises BadVoters."""
        try:
            record = msgspec.msgpack.decode(data, type=_Record)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise BadVoters(f"the voters cannot be read: {error}") from error
        return cls({number: VoterEndpoint(host, port, directory) for number, directory, host, port in record.voters})


class VoterRecord(NamedTuple):
    """A voter set, and the index of the log entry that contains it. The cluster's initial voters have index 0."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    voters: VoterSet


class VoterHistory:
    """The successive voter sets of a log, from that of its snapshot on. ``newest`` is in effect."""

    def __init__(self, founders: VoterSet, snapshot: VoterRecord | None = None) -> None:
        self._founders = VoterRecord(0, founders)
        self._records = [snapshot or self._founders]

    @property
    def newest(self) -> VoterRecord:
        return self._records[-1]

    @property
    def before_newest(self) -> VoterRecord:
        return self._records[-2]

    def at(self, index: int) -> VoterRecord:
        """Return the voter record in effect at the entry ``index``, which must not be older than the snapshot."""
        return next(record for record in reversed(self._records) if record.index <= index)

    def recover(self, entries: Iterable[tuple[bytes, int, int]]) -> None:
        """Read the voter records among the log's entries. Those that the snapshot covers are skipped."""
        for command, index, _ in entries:
            if index > self.newest.index:
                self.appended(index, command)

    def appended(self, index: int, command: bytes) -> bool:
        """If the appended entry is a voter record, put it into effect and return True. Raises BadVoters."""
        if command[0] != VOTERS:
            return False
        voters = VoterSet.decoded(memoryview(command)[1:])
        reason = self.newest.voters.transition_error(voters)
        if reason is not None:
            raise BadVoters(f"entry {index} has voters that cannot follow those before it: {reason}")
        self._records.append(VoterRecord(index, voters))
        return True

    def truncated(self, from_index: int) -> bool:
        """Drop the voter records from entry ``from_index`` on. Returns whether there were any."""
        kept = [record for record in self._records if record.index < from_index]
        changed, self._records = len(kept) < len(self._records), kept
        return changed

    def compacted(self, index: int) -> None:
        """Forget the voter sets older than the one in effect at ``index``, the index of a new snapshot."""
        self._records = self._records[self._records.index(self.at(index)) :]

    def replaced(self, snapshot: VoterRecord | None) -> None:
        """Replace all voter records by the record of an installed snapshot. None means the initial voters."""
        self._records = [snapshot or self._founders]
