"""Bugs in the controller's automatic moves. tests/simulation/balancing.py finds them.

Where the planner and the state machine both keep a rule, the bug is in both.
"""

from typing import Any

from msgspec.structs import replace

from ottla.raft.controller import balance_manager, balance_planner
from ottla.raft.controller.controller import Controller
from ottla.raft.controller.member_levels import MemberLevels
from ottla.raft.metadata import election, reassignment

from .base import Bug, put, together

_PLAN, _NEXT_MOVES, _LOST = balance_planner.plan, balance_planner.next_moves, balance_planner.lost_brokers
_PAUSE_REASON, _IS_REASSIGNED = Controller._pause_reason, election._is_reassigned
_UNCHECKED = put(reassignment, "_caution_error", lambda image, partition, target, reason: None)


def _without_limit(image: Any, planned: Any, running: Any, policy: Any) -> Any:
    return _NEXT_MOVES(image, planned, running, policy._replace(moves_max=100))


def _most_copies_first(*arguments: Any) -> Any:
    found = _PLAN(*arguments)
    return found._replace(moves=[each._replace(priority=0) for each in reversed(found.moves)])


def _trusts_quorum(controller: Controller, image: Any, now: float) -> str:
    return _PAUSE_REASON(controller, image, now).replace("quorum", "").replace("settling", "")


def _blind_to_pins(image: Any, *arguments: Any) -> Any:
    topics = {
        name: replace(topic, partitions=tuple(replace(each, pinned=False) for each in topic.partitions))
        for name, topic in image.topics.items()
    }
    return _PLAN(replace(image, topics=topics), *arguments)


def _drained_are_lost(image: Any, facts: Any, policy: Any) -> Any:
    brokers = {number: replace(broker, drained=False) for number, broker in image.brokers.items()}
    return _LOST(replace(image, brokers=brokers), facts, policy)


def _complete_at_once(partition: Any, isr: Any, rules: Any) -> bool:
    return bool(partition.move) or _IS_REASSIGNED(partition, isr, rules)


def _own(plant: Any, rule: str) -> Bug:
    return Bug(plant, rule, "Ottla's own")


BALANCING = {
    "moves_without_limit": _own(put(balance_manager, "next_moves", _without_limit), "Few moves run at once"),
    "most_copies_first": _own(
        put(balance_manager, "plan", _most_copies_first), "The partitions with the fewest copies are repaired first"
    ),
    "moves_in_doubtful_quorum": _own(
        put(Controller, "_pause_reason", _trusts_quorum), "No move starts while the quorum is in doubt"
    ),
    "moves_during_upgrade": _own(
        put(MemberLevels, "is_upgrading", lambda levels, image: False), "No move starts during an upgrade"
    ),
    "moves_in_network_fault": _own(
        put(balance_manager, "is_network_fault_likely", lambda image, replicas: False),
        "No move starts while many nodes are away",
    ),
    "needless_repair_continues": _own(
        put(balance_manager, "cancellations", lambda *arguments: []), "A node that returns cancels its repairs"
    ),
    "copy_dropped_before_repair": _own(
        put(election, "_is_reassigned", _complete_at_once), "An automatic move gives up no copy before it has a new one"
    ),
    "pin_ignored": _own(
        together(put(balance_manager, "plan", _blind_to_pins), _UNCHECKED), "An operator's placement stays"
    ),
    "drained_node_repaired": _own(
        together(
            put(balance_manager, "lost_brokers", _drained_are_lost),
            put(balance_planner, "lost_brokers", _drained_are_lost),
            _UNCHECKED,
        ),
        "A drained node keeps its replicas",
    ),
}
