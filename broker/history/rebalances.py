"""Combines the joins and leaves of a group between two samples into one event."""

from collections import Counter
from dataclasses import dataclass, field

from ottla.common.clock import Clock

from ..coordinator.group.member_changes import MemberChange
from .timeline import Timeline

MEMBERS_SHOWN = 3
NAME_MAX = 60


@dataclass(slots=True)
class _Rebalance:
    time_ms: int
    members: int = 0
    shown: list[str] = field(default_factory=list)
    others: Counter[str] = field(default_factory=Counter)


class RebalanceEvents:
    """Adds the rebalances of the groups that this node coordinates to its timeline."""

    def __init__(self, timeline: Timeline, clock: Clock) -> None:
        self._timeline, self._clock = timeline, clock
        self._rebalances: dict[str, _Rebalance] = {}
        timeline.before_take = self._flush

    def note(self, change: MemberChange) -> None:
        rebalance = self._rebalances.setdefault(change.group_id, _Rebalance(self._clock.now_ms()))
        rebalance.members = change.members
        if len(rebalance.shown) >= MEMBERS_SHOWN:
            rebalance.others[change.what] += 1
            return
        client = " at ".join(filter(None, (change.client_id[:NAME_MAX], change.host.removeprefix("/")[:NAME_MAX])))
        member = change.member_id.removeprefix(f"{change.client_id[:100]}-")[:8]
        rebalance.shown.append(f"{client or 'A client'} (member {member}) {change.what}.")

    def _flush(self) -> None:
        rebalances, self._rebalances = self._rebalances, {}
        for group_id, each in rebalances.items():
            others = [f"{count:,} more {what}." for what, count in each.others.items()]
            size = f"The group has {each.members or 'no'} member{'s' * (each.members != 1)} now."
            text = " ".join([*each.shown, *others, size])
            self._timeline.add("rebalance", f"group:{group_id}", text, time_ms=each.time_ms)
