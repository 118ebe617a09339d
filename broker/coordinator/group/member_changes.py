"""Notes which members join and leave the groups of a shard, for the timeline of rebalances. No I/O."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from ottla.protocol.subscriptions import decode_subscription_by_topic

from .classic_state import CONSUMERS, ClassicGroup
from .consumer_state import ConsumerGroupState
from .group_table import AnyGroup
from .records import GroupKey, GroupRecord, MemberKey


class MemberChange(NamedTuple):
    """A member that has "joined", "left" or "timed out". ``members`` is the size of its group afterwards.

    ``topics`` are those that a joining consumer subscribes to by name.
    """

    group_id: str
    member_id: str
    client_id: str
    host: str
    what: str
    members: int
    topics: tuple[str, ...] = ()


def _client(group: AnyGroup, member_id: str) -> tuple[str, str]:
    member: Any = group.members[member_id]
    about = member if isinstance(group, ClassicGroup) else member.subscription
    return about.client_id, about.client_host


def _topics(group: AnyGroup, member_id: str) -> tuple[str, ...]:
    if isinstance(group, ConsumerGroupState):
        return tuple(group.members[member_id].subscription.topics)
    if isinstance(group, ClassicGroup) and group.protocol_type == CONSUMERS:
        for protocol in group.members[member_id].protocols[:1]:
            with suppress(ValueError):  # a member may send any bytes
                return tuple(decode_subscription_by_topic(bytes(protocol.metadata))[0].topics)
    return ()


class MemberChanges:
    """Compares the members of ``groups`` with those at the group's last record, and reports each difference."""

    def __init__(self, groups: Mapping[str, AnyGroup]) -> None:
        self._groups = groups
        self._known: dict[str, dict[str, tuple[str, str]]] = {}  # the client id and host, by group and member
        self.report: Callable[[MemberChange], None] = lambda change: None

    def loaded(self) -> None:
        for group_id, group in self._groups.items():
            if group.members:
                self._known[group_id] = {member_id: _client(group, member_id) for member_id in group.members}

    def replayed(self, records: Iterable[GroupRecord], *, is_timeout: bool) -> None:
        """Note the records of a decision. With ``is_timeout``, a timer has caused it."""
        for record in records:
            key = record.key
            if isinstance(key, MemberKey):
                self._compare(key.group_id, (key.member_id,), is_timeout=is_timeout)
            elif isinstance(key, GroupKey):
                self._compare_all(key.group_id, is_timeout=is_timeout)

    def decided(self, group: ClassicGroup, *, is_timeout: bool = False) -> None:
        """Note a decision about a classic group, whose members change before it writes a record."""
        if len(group.members) != len(self._known.get(group.group_id, ())):
            self._compare_all(group.group_id, is_timeout=is_timeout)

    def _compare_all(self, group_id: str, *, is_timeout: bool) -> None:
        """Compare all members of a classic or deleted group. Those of other groups have records of their own."""
        group = self._groups.get(group_id)
        if group is None or isinstance(group, ClassicGroup):
            members = {*self._known.get(group_id, ()), *(group.members if group else ())}
            self._compare(group_id, sorted(members), is_timeout=is_timeout)

    def _compare(self, group_id: str, member_ids: Iterable[str], *, is_timeout: bool) -> None:
        group, known = self._groups.get(group_id), self._known.setdefault(group_id, {})
        size = len(group.members) if group else 0
        for member_id in member_ids:
            if group is not None and member_id in group.members:
                is_new, known[member_id] = member_id not in known, _client(group, member_id)
                if is_new:
                    topics = _topics(group, member_id)
                    self.report(MemberChange(group_id, member_id, *known[member_id], "joined", size, topics))
            elif member_id in known:
                what = "timed out" if is_timeout else "left"
                self.report(MemberChange(group_id, member_id, *known.pop(member_id), what, size))
        if not known:
            del self._known[group_id]
