"""The assignor of a sink's group, which gives all partitions of a topic to one task while that topic is merged."""

from collections.abc import Callable, Mapping

from ottla.client.spi.cluster import Assignment, CooperativeStickyAssignor, MemberSubscription, TopicPartition

STICKY = CooperativeStickyAssignor()


class SinkAssignor:
    """Kafka's cooperative sticky assignor, except for the topics that a member claims in its subscription.

    It keeps that assignor's name, so that tasks of release 0.5.0 can share the group.
    """

    name, cooperative = STICKY.name, True

    def __init__(self, claimed: Callable[[], set[str]]) -> None:
        self._claimed, self._sent = claimed, set[str]()

    def user_data(self) -> bytes:
        self._sent = self._claimed()
        return " ".join(sorted(self._sent)).encode()

    def wants_rebalance(self) -> bool:
        return self._claimed() != self._sent

    def assign(self, members: Mapping[str, MemberSubscription], partitions: Mapping[str, int]) -> Assignment:
        claims = sorted(
            (sum(key.topic == topic for key in member.owned), name, topic)
            for name, member in members.items()
            for topic in member.user_data.decode(errors="replace").split()
            if topic in partitions
        )
        owners = {topic: name for _, name, topic in claims}  # the member with the most partitions
        assignment = STICKY.assign(members, {topic: n for topic, n in partitions.items() if topic not in owners})
        for topic, owner in owners.items():
            unrevoked = {key for member in members.values() for key in member.owned} - members[owner].owned
            assignment[owner] |= {TopicPartition(topic, number) for number in range(partitions[topic])} - unrevoked
        return assignment
