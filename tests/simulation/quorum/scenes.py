"""Faults for a quorum whose voters change: disks that are lost or exchanged, and deaths in the middle of a change.

Raft survives the loss of a disk only while a majority of the other voters has its own. So these faults begin when at
least three voters answer.
"""

import asyncio
from collections.abc import Awaitable, Callable

from ..crashing_storage import CrashingStorage
from ..world import Violation
from .changing import ChangingWorld
from .nemesis import Nemesis
from .voter import Voter

SETTLING_S = 3.0
NOTICING_S = 2.0
REGAINING_S = 5.0


class ChangingNemesis(Nemesis):
    """A nemesis with the faults that only nodes with quorum roles survive."""

    _world: ChangingWorld

    def _more_faults(self) -> dict[str, Callable[[], Awaitable[None]]]:
        return {
            "move_all": self._move_all,
            "lose_disk": self._lose_disk,
            "old_disk": self._old_disk,
            "other_disk": self._other_disk,
            "end_in_change": self._end_in_change,
            "restart_each": self._restart_each,
        }

    async def _move_all(self) -> None:
        """Restart all hosts at other addresses, which the operator gives them."""
        for host in self._some_order():
            self._world.kill(host)
        self._world.move()
        await self._wait(0, 1)
        await self.mend()
        await self._wait(0, 8)

    async def _restart_each(self) -> None:
        """Restart all hosts, about a second apart."""
        for host in self._some_order():
            await self._world.stop(host)
            await self._wait(0, 0.5)
            if self._world.voters[host].process is None:
                self._world.start(host)
            await self._wait(0.3, 0.7)
        self._world.effects["restart of one after another"] += 1

    async def _end_in_change(self) -> None:
        """End the leader or another node, or cut it off, when a record of the voters is appended but not committed."""
        world = self._world
        world.change_voter_policy()
        await self._until(lambda: any(map(_is_changing, world.leaders())), SETTLING_S, step_s=0.002)
        leader = next(filter(_is_changing, world.leaders()), None)
        if leader is not None:
            changed = leader.quorum.voters.keys() ^ leader.quorum.position.voters.voters.keys()
            host = self._rng.choice([leader.host, *(f"v{n}" for n in changed if f"v{n}" in world.voters)])
            world.effects["end or isolation within a change of the voters"] += 1
            if self._rng.random() < 0.3:
                self._cut("isolation", self._around(host))
            else:
                self._finish(host)
        await self._wait(0.2, 3)

    # --- disks --------------------------------------------------------------------------------------------------------

    def _whole_leader(self) -> Voter | None:
        """Return the leader if it has at least three voters, and all of them have its committed record of them."""
        for leader in self._world.serving():
            quorum_role = leader.quorum
            if quorum_role.is_active and len(quorum_role.voters) >= 3 and not _is_changing(leader):
                lacking = [
                    quorum_role.behind(n) if quorum_role.is_responsive(n) else None
                    for n in quorum_role.voters
                    if n != leader.node_id
                ]
                since = quorum_role.last_index - quorum_role.position.voters.index
                # An answer may be from a voter that has since lost its disk, or has gone back.
                voters = [self._world.voters.get(f"v{n}") for n in quorum_role.voters]
                all_run = all(voter is not None and voter.up and voter.quorum.takes_part for voter in voters)
                if all_run and all(count is not None and count <= since for count in lacking):
                    return leader
        return None

    async def _settle(self) -> Voter | None:
        """Undo all faults, and return the leader of a whole quorum, which keeps three voters for a while."""
        await self.mend()
        self._world.keep_voters(SETTLING_S)
        await self._until(lambda: self._whole_leader() is not None, SETTLING_S)
        self._world.keep_voters(SETTLING_S)
        return self._whole_leader()

    def _follower_of(self, leader: Voter) -> Voter:
        return self._world.voters[f"v{self._rng.choice([n for n in leader.quorum.voters if n != leader.node_id])}"]

    async def _lose_disk(self) -> None:
        """Delete a voter's disk, perhaps that of the leader. A new node starts at its address."""
        leader = await self._settle()
        if leader is not None:
            lost = leader if self._rng.random() < 0.4 else self._follower_of(leader)
            self._world.replace_disk(lost.host)
            await self._wait(0, 3)

    async def _old_disk(self) -> None:
        """Start a voter on an older copy of its disk, which may be from before an election."""
        world, leader = self._world, await self._settle()
        if leader is None:
            return
        voter = self._follower_of(leader)
        copy = voter.storage.copy()
        if self._rng.random() < 0.4:
            await world.stop(leader.host)
        await self._wait(0.5, 2)
        leader = await self._settle()
        if leader is None or leader is voter or voter.node_id not in leader.quorum.voters:
            return
        quorum_role, term = leader.quorum, leader.quorum.term
        acknowledged = quorum_role.last_index - quorum_role.behind(voter.node_id)
        world.kill(voter.host)
        await asyncio.sleep(0.5)  # all other voters get the entries that it has acknowledged
        if not quorum_role.is_leader or quorum_role.term != term:
            return  # only the leader that got the acknowledgements can notice that they are forgotten
        voter.storage = copy
        world.checker.forget(voter.host)
        world.effects["old copy of a disk"] += 1
        world.start(voter.host)
        last, noticed_by = quorum_role.last_index, world.loop.now + NOTICING_S

        def is_over() -> bool:
            if voter.node_id not in quorum_role.voters:
                return True  # it was removed while it was down, so its log counts nowhere
            forgets = voter.up and voter.quorum.takes_part and voter.quorum.last_index < acknowledged
            if forgets and world.loop.now > noticed_by and quorum_role.is_leader:
                raise Violation(f"{voter.host} takes part without entry {acknowledged}, which it has acknowledged")
            return (
                quorum_role.term != term
                or not quorum_role.is_leader
                or (voter.up and voter.quorum.applied_index >= last)
            )

        await self._until(is_over, REGAINING_S)
        if not is_over():
            raise Violation(f"{voter.host} does not get the entries that its old disk lacks: {world.describe()}")

    async def _other_disk(self) -> None:
        """Run a voter's id on an empty disk for a while. Its own disk comes back later."""
        world, leader = self._world, await self._settle()
        if leader is None:
            return
        voter = self._follower_of(leader)
        world.kill(voter.host)
        own, voter.storage, voter.directory = voter.storage, CrashingStorage(), f"not {voter.host}"
        world.start(voter.host)
        world.effects["voter's id on another disk"] += 1
        await self._wait(1, 3)
        world.kill(voter.host)
        voter.storage, voter.directory = own, voter.host


def _is_changing(leader: Voter) -> bool:
    return bool(leader.quorum.voters is not leader.quorum.position.voters.voters)
