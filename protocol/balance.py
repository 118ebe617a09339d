"""The state of automatic repair and balancing, as a node reports it. broker/diagnosis/balance.py explains it."""

import msgspec

from ottla.log.model import BrokerId


class ReplacedNode(msgspec.Struct, array_like=True, frozen=True):
    """An absent node that is still assigned replicas, and its successor, which runs at its address with a new disk.

    With ``is_automatic``, the cluster moves the replicas and then removes the absent node by itself.
    ``leaderless`` counts the replicas that cannot be copied, because their partitions have no leader.
    """

    node: BrokerId
    successor: BrokerId
    replicas: int
    is_automatic: bool
    leaderless: int = 0


class BalanceDescription(msgspec.Struct, array_like=True, frozen=True):
    """The automatic moves of a cluster. ``mode`` is off, repair or balance, and ``paused`` a reason or empty.

    ``moving`` and ``waiting`` count the running and the planned moves by their reasons. ``has_more`` means that
    the plan was cut off at its size limit. ``obstacles`` counts partitions, or nodes for ``disk_full`` and
    ``directory_full``, by what holds their moves back.
    """

    mode: str
    paused: str = ""
    moving: dict[str, int] = {}
    waiting: dict[str, int] = {}
    obstacles: dict[str, int] = {}
    replaced: tuple[ReplacedNode, ...] = ()
    has_more: bool = False

    def replacement_of(self, node: int) -> ReplacedNode | None:
        return next((each for each in self.replaced if each.node == node), None)
