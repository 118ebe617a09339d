"""A pattern matches only the topics that its member may describe, whatever changes."""

import random
from typing import Any

import pytest

from ottla.broker.coordinator.group import targets
from ottla.broker.coordinator.group.shard import GroupCoordinatorShard
from ottla.broker.security.authorizer import Authorizer
from ottla.broker.security.visibility import NOTHING, ClientIdentity
from ottla.protocol.consumer_groups import ConsumerGroupHeartbeatRequest
from ottla.raft.metadata.image import AclEntry, Security

from .worlds import GROUP, World, topic_id

A, B = ClientIdentity("User:a", "10.0.0.1"), ClientIdentity("User:b", "10.0.0.2")


def entry(principal: str, prefix: str, permission: Any = "allow", host: str = "*") -> AclEntry:
    return AclEntry("topic", prefix, "prefixed", principal, host, "describe", permission)


class Secured(World):
    """Members subscribe to ``.*``, and obey each assignment at once."""

    def __init__(self, *acls: AclEntry) -> None:
        self.authorizer = Authorizer(Security(acls=frozenset(acls)))
        self.members: dict[str, tuple[ClientIdentity, int, Any]] = {}
        super().__init__(topics={name: (topic_id(name), 2) for name in ("a1", "b1", "c1")})

    def _new(self) -> GroupCoordinatorShard:
        shard = super()._new()
        shard.visibility_of = lambda who: NOTHING if who is None else self.authorizer.visibility(who)
        return shard

    def set_acls(self, *acls: AclEntry) -> None:
        self.authorizer = Authorizer(Security(acls=frozenset(acls)))
        self.shard.permissions_version += 1

    def beat(self, member: str, who: ClientIdentity | None = None) -> set[str]:
        known, epoch, owned = self.members.get(member, (who, 0, ()))
        who = who or known
        request = ConsumerGroupHeartbeatRequest(
            GROUP, member, epoch, subscribed_topic_regex=None if epoch else ".*", topic_partitions=owned
        )
        waiter = object()
        self.carry_out(self.shard.handle_consumer(request, waiter, "", self.now_s, None, who))
        response: Any = self.responses[waiter]
        owned = owned if response.assignment is None else response.assignment
        self.members[member] = who, response.member_epoch, owned
        return {each.topic_id[:2] for each in owned}

    def settled(self) -> list[set[str]]:
        return [[self.beat(member) for member in self.members] for _ in range(4)][-1]

    @property
    def epoch(self) -> int:
        return self.shard.groups[GROUP].epoch


def test_members_of_different_users_get_their_own_topics_as_topics_and_acls_change() -> None:
    own = entry("User:a", "a"), entry("User:b", "b")
    world = Secured(*own)
    assert (world.beat("m", A), world.beat("n", B)) == ({"a1"}, {"b1"})
    world.topics["a2"] = topic_id("a2"), 4
    world.topics_changed()
    assert world.settled() == [{"a1", "a2"}, {"b1"}]
    world.set_acls(*own, entry("User:b", "a1"))  # the group as a whole reads the same topics
    assert "a1" in world.settled()[1]
    world.set_acls(*own, entry("User:*", "a", "deny", "10.0.0.0/24"))
    assert world.settled() == [set(), {"b1"}]


def test_roles_count_also_after_a_failover_before_their_member_is_back() -> None:
    world = Secured(entry("User:a", "a"), entry("Role:r", "b"))
    world.beat("m", A), world.beat("n", B._replace(roles=frozenset({"r", "s"})))
    assert world.settled() == [{"a1"}, {"b1"}]
    epoch = world.epoch
    world.failover(compact=True)
    assert (world.settled(), world.epoch) == ([{"a1"}, {"b1"}], epoch)
    world.set_acls(entry("User:a", "a"), entry("Role:s", "c"))
    assert world.settled() == [{"a1"}, {"c1"}]


def test_changes_that_a_member_cannot_see_compute_no_target(monkeypatch: pytest.MonkeyPatch) -> None:
    world = Secured(entry("User:a", "a"))
    world.beat("m", A)
    world.settled()
    monkeypatch.setattr(targets.TargetInput, "compute", None)
    world.set_acls(entry("User:a", "a"), entry("User:b", "b"))
    world.topics["b2"] = topic_id("b2"), 1
    world.shard.changed_names = [["b2"]]
    world.topics_changed()
    assert world.settled() == [{"a1"}]
    assert world.beat("m", A._replace(host="10.0.0.7")) == {"a1"}


def test_another_user_with_a_members_id_gets_nothing_of_it_while_the_target_is_computed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = Secured(entry("User:a", "a"), entry("User:b", "b"))
    assert world.beat("m", A) == {"a1"}
    monkeypatch.setattr(targets, "INLINE_SIZE_MAX", 0)
    world.shard.defer_large_targets(lambda group_id: None)
    assert world.beat("m", B) == set()
    assert world.settled() == [set()]


def test_a_visibility_agrees_with_the_decision_about_each_topic() -> None:
    rng = random.Random(1)
    names = ("a", "a.", "ab", "abc", "b", "ba", "c")
    choices: Any = (
        ("topic", "topic", "group"),
        (*names, "*"),
        ("literal", "prefixed"),
        ("User:a", "User:b", "User:*", "Role:r"),
        ("*", "10.0.0.0/8", "10.0.0.2"),
        ("read", "describe", "create", "all"),
        ("allow", "allow", "deny"),
    )
    for _ in range(500):
        authorizer = Authorizer(Security(acls=frozenset(AclEntry(*map(rng.choice, choices)) for _ in range(12))))
        who = A._replace(roles=frozenset(rng.choice(("", "r"))))
        allowed = [n for n in names if authorizer.decide(*who[:2], "describe", "topic", n, who.roles).allowed]
        assert list(authorizer.visibility(who).select(names)) == allowed
