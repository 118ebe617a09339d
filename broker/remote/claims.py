"""Detects a clone of the cluster that uses the same remote store, before either of them deletes a part.

A clone from disk snapshots has its original's ids and metadata, but its nodes are new processes. So a node that
starts after tiering has begun writes a *claim* with the id of its process, and deletes nothing for CLAIM_S. Every
POLL_S, the quorum's leader removes the claims of processes that are not registered in its cluster. Those are its own
former processes, or the processes of a clone. A registered node whose claim has vanished has thus found a clone.

That finds nothing while the original is stopped. So the store also has the *place* of each node: a hash of its
advertised host, its machine and its data directory. When a node's claim is CLAIM_S old, the node must be in its
recorded place, or another running node must have recorded its own, as when nodes move one at a time. Otherwise the
whole cluster is a clone or has moved, and only the operator knows which.

    deleted/CLUSTER/claims/run-INCARNATION               empty: a claim
    deleted/CLUSTER/claims/place-NODE.HASH.INCARNATION   empty: where a node runs, or ran last
    deleted/CLUSTER/claims/shared                        empty: a clone was found. No cluster deletes until `resume`
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable
from contextlib import suppress

import structlog

from ottla.log.remote.deletion_notes import NOTES
from ottla.objects.store import ObjectExists, StoreError, list_all

from ..replication.replica_manager import ReplicaManager
from .store_client import StoreClient

log = structlog.get_logger(__name__)

CLAIMS, RUN, PLACE, SHARED = "claims/", "run-", "place-", "shared"
POLL_S, CLAIM_S = 10.0, 25.0
CHECK_S = 1.0


class StoreClaim:
    """This node's claim that its cluster is the only one with this id in the store.

    ``location`` identifies its data directory. ``catch_up`` returns when this node's metadata image is up to date.
    """

    def __init__(
        self,
        manager: ReplicaManager,
        store: StoreClient,
        location: str,
        *,
        catch_up: Callable[[], Awaitable[object]],
        leads_quorum: Callable[[], bool],
    ) -> None:
        self.is_shared = False  # as last listed
        self._manager = manager
        self._store = store
        self._location = location
        self._catch_up = catch_up
        self._leads_quorum = leads_quorum
        self._now_s = manager.clock.monotonic
        self._needs_claim = True  # not if this process is older than all parts: it then belongs to no copy
        self._claimed_s: float | None = None  # when the claim was written
        self._is_confirmed = False  # the claim was still there after CLAIM_S
        self._is_placed = False  # the store has the place of this process
        self._lock = asyncio.Lock()

    @property
    def may_delete(self) -> bool:
        """Whether the last check has allowed deletions. Call ``check`` before each one."""
        return not self.is_shared and (self._is_confirmed or not self._needs_claim)

    @property
    def _folder(self) -> str:
        return f"{NOTES}{self._manager.image.cluster_id}/{CLAIMS}"

    async def run(self) -> None:
        """Write and confirm the claim, and as the quorum's leader remove those of other processes, until cancelled."""
        polled_s = -POLL_S
        while True:
            if not self._manager.image.remote.store_id:
                self._needs_claim &= not self._manager.active
            elif self._store.is_healthy and self._manager.active:
                is_polling = (self._leads_quorum() or self.is_shared) and self._now_s() >= polled_s + POLL_S
                if is_polling or self._is_claim_due() or not (self._needs_claim or self._is_placed):
                    polled_s = self._now_s()
                    try:
                        await self._remove_unregistered(await self._read())
                    except StoreError as error:
                        log.warning("remote.job_failed", job="claim", problem=str(error))
                        await asyncio.sleep(POLL_S)
            await asyncio.sleep(CHECK_S)

    def _is_claim_due(self) -> bool:
        is_due = self._claimed_s is None or self._now_s() >= self._claimed_s + CLAIM_S
        return is_due and self._needs_claim and not self._is_confirmed and not self.is_shared

    async def check(self) -> bool:
        """Look into the store, and return whether this node may delete parts now. Raises StoreError."""
        await self._read()
        return self.may_delete

    async def settle(self) -> None:
        """Wait until this node either may delete parts, or has found a copy. Raises StoreError."""
        while not await self.check() and not self.is_shared:  # noqa: ASYNC110 - the other cluster sends no event
            await asyncio.sleep(CHECK_S)

    async def resume(self) -> None:
        """Accept this node's place, and forget a clone. One that still runs is found again. Raises StoreError."""
        async with self._lock:
            names = await self._list()
            await self._record_place(names)
            if SHARED in names:
                await self._store.delete([self._folder + SHARED])
            if self._own_name() not in names:
                self._claimed_s, self._is_confirmed = None, False
            self.is_shared = False

    def _own_name(self) -> str:
        if not self._manager.active:
            raise StoreError("this node is not registered")
        return RUN + self._manager.image.brokers[self._manager.local].incarnation_id

    async def _list(self) -> set[str]:
        return {each.name.removeprefix(self._folder) async for each in list_all(self._store, self._folder)}

    async def _read(self) -> set[str]:
        """List the claims, bring this node's own up to date, and return their names."""
        async with self._lock:
            began_s, names = self._now_s(), await self._list()
            if self._claimed_s is not None and self._own_name() not in names:
                await self._catch_up()  # this cluster removes the claim, too, once another process has replaced this
                self._own_name()
                await self._create(SHARED)
                names.add(SHARED)
                self._claimed_s, self._is_confirmed = None, False
            is_claim_old = self._claimed_s is not None and began_s >= self._claimed_s + CLAIM_S
            if not self._is_placed and SHARED not in names:
                await self._check_place(names, is_claim_old=is_claim_old)
            if SHARED in names and not self.is_shared:
                problem = "a clone of this cluster uses the same store, or all its nodes have moved"
                hint = "No part is deleted. For the remedy, see: ottla doctor"
                log.error("remote.shared", problem=problem, hint=hint)
            self.is_shared = SHARED in names
            if self._claimed_s is not None:
                self._is_confirmed = is_claim_old
            elif self._needs_claim and not self.is_shared:
                await self._create(self._own_name())
                self._claimed_s = self._now_s()
            return names

    def _own_place(self) -> tuple[str, str, str]:
        """Return the three parts of the name of this process's place."""
        incarnation, node = self._own_name().removeprefix(RUN), self._manager.local
        place = f"{self._manager.image.brokers[node].host} {self._location}".encode(errors="surrogateescape")
        return f"{PLACE}{node}.", f"{hashlib.sha256(place).hexdigest()[:32]}.", incarnation

    async def _check_place(self, names: set[str], *, is_claim_old: bool) -> None:
        """Record this node's place if it is known to belong to the original, or else add SHARED once that is due."""
        node, place, _ = self._own_place()
        places = [name for name in names if name.startswith(PLACE)]
        if not self._needs_claim or not places or any(name.startswith(node + place) for name in places):
            await self._record_place(names)
        elif is_claim_old:  # by now, a clone has fenced the processes of its original
            await self._catch_up()
            running = {each.incarnation_id for each in self._manager.image.brokers.values() if not each.fenced}
            if any(name.rpartition(".")[2] in running for name in places):
                await self._record_place(names)
            else:
                await self._create(SHARED)
                names.add(SHARED)

    async def _record_place(self, names: set[str]) -> None:
        node, place, incarnation = self._own_place()
        if (own := node + place + incarnation) not in names:
            await self._create(own)
        if former := [self._folder + name for name in sorted(names - {own}) if name.startswith(node)]:
            await self._store.delete(former)
        self._is_placed = True

    async def _create(self, name: str) -> None:
        await self._store.verify()  # an empty mount point has no claims either
        with suppress(ObjectExists):
            await self._store.create(self._folder + name, [b""])

    async def _remove_unregistered(self, names: set[str]) -> None:
        def unregistered() -> list[str]:
            known = {RUN + each.incarnation_id for each in self._manager.image.brokers.values()}
            return [self._folder + name for name in sorted(names - known) if name.startswith(RUN)]

        if self._leads_quorum() and unregistered():
            await self._catch_up()  # a process registers before it writes its claim
            await self._store.delete(unregistered())
