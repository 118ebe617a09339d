"""Copies a node's history to two others, so that it outlives the node and its disk.

The holders of a node's history are the next members by id, on other machines if possible. A node also passes on the
files of nodes that have left the cluster, so that a week survives the replacement of all nodes in turn.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from functools import partial

from ottla.common.scheduling import RunBlocking
from ottla.log.model import BrokerId
from ottla.protocol.history import CopyHistoryRequest, CopyHistoryResponse, FileName, FilePiece, HistoryPeerRequest
from ottla.raft.controller.balance_planner import successor_of
from ottla.raft.metadata.image import Broker, MetadataImage

from .store import HistoryStore

COPIES = 2
REQUEST_BYTES, REQUEST_PIECES = 64 << 10, 200
"""Requests are small, because they share a stream with the markers of transactions."""
PAUSE_S = 0.02

Ask = Callable[[BrokerId, HistoryPeerRequest], Awaitable[object]]
"""Returns a node's response, or a text that says why there is none."""


def members_of(image: MetadataImage) -> list[Broker]:
    """Return the nodes that belong to the cluster, whether they run or not, by id."""
    return [broker for _, broker in sorted(image.brokers.items()) if successor_of(image, broker) is None]


def holders_of(origin: BrokerId, members: list[Broker]) -> list[BrokerId]:
    """Return the nodes that keep copies of what ``origin`` has recorded."""
    ring = sorted((each for each in members if each.broker_id != origin), key=lambda each: each.broker_id < origin)
    used = {each.failure_domain for each in members if each.broker_id == origin}
    apart = []
    for broker in ring:
        if broker.failure_domain not in used:
            used.add(broker.failure_domain)
            apart.append(broker)
    return list(dict.fromkeys(each.broker_id for each in (*apart, *ring)))[:COPIES]


class Copier:
    """Sends one run of another node the parts of files that it lacks."""

    def __init__(self, target: Broker, store: HistoryStore, run_blocking: RunBlocking, ask: Ask) -> None:
        self.target = target
        self._store, self._run_blocking, self._ask = store, run_blocking, ask
        self._sizes: dict[FileName, int] = {}  # of the target's files, as it has reported them

    async def catch_up(self, origins: Collection[BrokerId]) -> None:
        """Send the files of ``origins``. If there is no progress, the next call tries again."""
        while pieces := await self._run_blocking(partial(self._next_pieces, origins)):
            response = await self._ask(self.target.broker_id, CopyHistoryRequest(pieces))
            if not isinstance(response, CopyHistoryResponse):
                return
            sizes = {piece.name: size for piece, size in zip(pieces, response.sizes, strict=True)}
            if sizes.items() <= self._sizes.items():
                return
            self._sizes |= sizes
            if sum(len(piece.data) for piece in pieces) >= REQUEST_BYTES:
                await asyncio.sleep(PAUSE_S)

    def _next_pieces(self, origins: Collection[BrokerId]) -> tuple[FilePiece, ...]:
        """Return what the target lacks, the smallest remainder first, so that a backlog delays no event. Blocks."""
        own = {name: size for name, size in self._store.sizes().items() if name.origin in origins}
        self._sizes = {name: size for name, size in self._sizes.items() if name in own}
        lacking = sorted((rest, name) for name, size in own.items() if (rest := size - self._sizes.get(name, 0)) > 0)
        pieces, left = list[FilePiece](), REQUEST_BYTES
        for rest, name in lacking[:REQUEST_PIECES]:
            if name not in self._sizes and rest > left:
                pieces.append(FilePiece(name, 0, b""))  # asks for the size
            elif left and (data := self._store.read(name, self._sizes.get(name, 0), left)):
                pieces.append(FilePiece(name, self._sizes.get(name, 0), data))
                left -= len(data)
        return tuple(pieces)
