"""Rules by which nodes with the same list of addresses become one cluster. Pure functions.

All nodes report "forming" at first. The first node of the sorted list waits until all others report that with the same
list. Only this node then writes the voter set, and the others copy the set from any node that has it. So there is one
writer, and two halves of a list can never become two clusters. A node whose data directory is not in the set joins as
an observer, even if its list has other addresses than the set: the cluster may have grown, or the node may have lost
its disk.

A cluster begins at the highest feature level that all its founders know. Its id depends on that level. It begins
secured if any of them asks for that.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Annotated, Literal, TypeAlias

import msgspec

from ottla.common.addresses import split_address as host_and_port

from ..peers.feature_levels import FIRST, FULL_STOP, KNOWN, SupportedLevels
from ..peers.handshake import WRONG_LEVEL
from ..peers.identity import FIRST_GENERATION, Generation
from .identity import Voter, cluster_id_of

JOIN_MISMATCH = "OTTLA-JOIN-MISMATCH"
VOTERS_MAX = 7

_Text: TypeAlias = Annotated[str, msgspec.Meta(max_length=300)]


class BootstrapResponse(msgspec.Struct, frozen=True, kw_only=True):
    """A node's description of itself.

    ``node_nonce`` is new at each start, so a node that receives its own nonce has queried itself. ``voters`` are the
    founders. If others have replaced them, ``newest_voters`` is the encoded voter record at Raft index
    ``newest_index``. ``members`` has the addresses of the cluster's nodes, if the query asks for them.
    """

    node_nonce: _Text
    directory_id: _Text
    state: Literal["forming", "formed"]
    join: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=64)] = ()
    cluster_id: _Text | None = None
    voters: Annotated[tuple[Voter, ...], msgspec.Meta(max_length=VOTERS_MAX)] = ()
    levels: SupportedLevels = FIRST  # the first release does not send this field
    founded_level: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 1
    newest_index: Annotated[int, msgspec.Meta(ge=0)] = 0
    newest_voters: Annotated[bytes, msgspec.Meta(max_length=8_192)] = b""
    generation: Generation = FIRST_GENERATION
    members: tuple[_Text, ...] = ()
    secured: bool = False  # its cluster began in mode on; while it is forming: it asks for that
    requires_login: bool = False  # its cluster is in mode on now


@dataclass(frozen=True, slots=True)
class LocalState:
    """What this node knows about itself during the bootstrap.

    ``join`` is its normalized ``--join`` list, and ``address`` the one at which others reach it, as far as it knows.
    """

    node_nonce: str
    directory_id: str
    join: tuple[str, ...]
    address: str = ""

    def is_listed(self, responses: "Mapping[str, BootstrapResponse]") -> bool:
        """Return whether this node is in its own ``join`` list, by its address or under an alias that reaches it."""
        return self.address in self.join or any(
            response.node_nonce == self.node_nonce for response in responses.values()
        )


@dataclass(frozen=True, slots=True)
class Wait:
    """The cluster cannot be formed yet. ``waiting_for`` has one phrase for each missing node, with the reason."""

    waiting_for: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class WriteVoters:
    """This node founds the cluster with ``voters``. It must store them durably before it reports them to others."""

    voters: tuple[Voter, ...]
    node_id: int
    founded_level: int = 1
    secured: bool = False


@dataclass(frozen=True, slots=True)
class AdoptVoters:
    """Another node has decided the founding voters. This node joins with ``node_id``, as a founder or observer."""

    voters: tuple[Voter, ...]
    node_id: int
    founded_level: int = 1
    generation: Generation = FIRST_GENERATION
    secured: bool = False


@dataclass(frozen=True, slots=True)
class Observe:
    """The cluster was formed without this node's data directory. The node joins as an observer with a new node id."""

    voters: tuple[Voter, ...]
    founded_level: int = 1
    generation: Generation = FIRST_GENERATION
    secured: bool = False


@dataclass(frozen=True, slots=True)
class Refuse:
    """The decision to give up, because of a problem that waiting cannot solve. The message is for the operator."""

    code: str
    message: str


BootstrapDecision: TypeAlias = Wait | WriteVoters | AdoptVoters | Observe | Refuse


def normalize_join(join: "tuple[str, ...] | list[str]") -> tuple[str, ...]:
    """Return the addresses in the form in which all nodes compare them: lower case, sorted, without duplicates.

    Raises ValueError for an address that is not ``host:port``, and for more than seven addresses.
    """
    addresses = sorted({split_address(address) for address in join})
    if len(addresses) > VOTERS_MAX:
        raise ValueError(f"--join names {len(addresses)} nodes; a quorum has 1 to {VOTERS_MAX} voters")
    return tuple(f"{host}:{port}" for host, port in addresses)


def split_address(address: str) -> tuple[str, int]:
    """Return (host, port) of ``host:port`` or ``[v6]:port``. Raises ValueError."""
    host, port = host_and_port(address)
    if not port:
        raise ValueError(f"{address!r} is not host:port")
    return host.lower(), port


def decide_bootstrap(local: LocalState, responses: Mapping[str, BootstrapResponse | str]) -> BootstrapDecision:
    """Decide whether to found a cluster, join one, wait or give up. A str in ``responses`` is a failed query."""
    peer = {address: response for address, response in responses.items() if isinstance(response, BootstrapResponse)}
    if old := sorted(address for address, response in peer.items() if response.levels.newest < KNOWN.oldest):
        return Refuse(WRONG_LEVEL, f"the release at {', '.join(old)} is too old to share a cluster. {FULL_STOP}")
    formed = {address: response for address, response in peer.items() if response.state == "formed"}
    if formed:
        return _join_formed(local, formed)
    refusal = _check_identities(peer)
    if refusal is not None:
        return refusal
    missing = [_waiting_phrase(local, address, responses.get(address)) for address in local.join]
    waiting = tuple(phrase for phrase in missing if phrase is not None)
    if waiting:
        return Wait(waiting)
    if not local.is_listed(peer):
        return Wait(tuple(f"{address} (not a cluster yet)" for address in local.join))
    return _choose_voters(local, peer)


def _join_formed(local: LocalState, formed: Mapping[str, BootstrapResponse]) -> BootstrapDecision:
    sets = {(response.voters, response.founded_level) for response in formed.values()}
    if len(sets) > 1:
        return Refuse(
            JOIN_MISMATCH,
            f"{' and '.join(sorted(formed))} belong to different clusters. Name the nodes of one cluster in --join.",
        )
    voters, level = sets.pop()
    if level > KNOWN.newest:
        return Refuse(
            WRONG_LEVEL, f"this node cannot join {', '.join(sorted(formed))}: {KNOWN.compatibility_error(level)}."
        )
    if {response.cluster_id for response in formed.values()} != {cluster_id_of(voters, level)}:
        return Refuse(
            JOIN_MISMATCH, f"{', '.join(sorted(formed))} have a cluster id that does not belong to their voters."
        )
    generations = {response.generation for response in formed.values()}
    newest = max(generations)
    if any(other.number == newest.number for other in generations - {newest}):
        return Refuse(
            JOIN_MISMATCH,
            f"the quorum of {' and '.join(sorted(formed))} was recovered twice. Name the nodes that follow one of the "
            "two quorums in --join.",
        )
    mine = [voter.position for voter in voters if voter.directory_id == local.directory_id]
    there = {split_text(voter.address) for voter in voters}
    if mine and there != {split_text(address) for address in local.join}:
        return Refuse(
            JOIN_MISMATCH,
            f"this node was started with --join {','.join(local.join)}, but the cluster was formed by "
            f"{','.join(voter.address for voter in voters)}. Start it with that list.",
        )
    secured = any(response.secured for response in formed.values())
    return AdoptVoters(voters, mine[0], level, newest, secured) if mine else Observe(voters, level, newest, secured)


def is_second_cluster(own: Iterable[str], others: Iterable[str]) -> bool:
    """Return whether the cluster with the addresses ``own`` is an accidental duplicate of the one with ``others``.

    This holds if ``own`` is a strict subset of ``others``, so two clusters are never both taken for the duplicate.
    """
    return {*map(split_text, own)} < {*map(split_text, others)}


def split_text(address: str) -> str:
    """Return an address in lower case and without the brackets of IPv6, for comparison."""
    return address.replace("[", "").replace("]", "").lower()


def _check_identities(responses: Mapping[str, BootstrapResponse]) -> Refuse | None:
    by_nonce: dict[str, str] = {}
    for address, response in sorted(responses.items()):
        if response.node_nonce in by_nonce:
            return Refuse(
                JOIN_MISMATCH,
                f"{by_nonce[response.node_nonce]} and {address} are the same node. Name each node once in --join.",
            )
        by_nonce[response.node_nonce] = address
    directories = [response.directory_id for response in responses.values()]
    if len(set(directories)) < len(directories):
        return Refuse(
            JOIN_MISMATCH,
            "two nodes have the same directory id, because a data directory was copied. Move the clone aside.",
        )
    return None


def _waiting_phrase(local: LocalState, address: str, response: BootstrapResponse | str | None) -> str | None:
    if not response:
        return address
    if isinstance(response, str):
        return f"{address} ({response})"
    if response.join != local.join:
        return f"{address} (it was started with another list: {','.join(response.join)})"
    return None


def _choose_voters(local: LocalState, responses: Mapping[str, BootstrapResponse]) -> BootstrapDecision:
    first = local.join[0]
    if responses[first].node_nonce != local.node_nonce:
        return Wait((f"{first} (it decides)",))
    voters = tuple(
        Voter(position, *split_address(address), responses[address].directory_id)
        for position, address in enumerate(local.join, start=1)
    )
    level = min(response.levels.newest for response in responses.values())
    return WriteVoters(voters, 1, level, any(response.secured for response in responses.values()))
