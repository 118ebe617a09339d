"""The limit of node ids counts the members, so that a cluster of short-lived machines never runs out."""

from msgspec.structs import replace

from ottla.log.model import BrokerId, DirectoryId
from ottla.raft.metadata.broker_decisions import MAX_BROKERS, assign_node_id
from ottla.raft.metadata.commands import AssignNodeId
from ottla.raft.metadata.decision import DecisionContext
from ottla.raft.metadata.image import empty_image
from ottla.raft.metadata.results import CommandResult, NodeIdAssigned, Refused


def next_id(*retired: str) -> CommandResult:
    given = {DirectoryId(f"d{number}"): BrokerId(number) for number in range(1, MAX_BROKERS + 1)}
    image = replace(empty_image("c", 2), node_ids=given, retired=frozenset(retired))
    return assign_node_id(DecisionContext(image, 1, None, None), AssignNodeId(DirectoryId("new"), BrokerId(4))).result


def test_a_decommissioned_node_frees_its_slot_and_keeps_its_id() -> None:
    assert isinstance(next_id(), Refused)
    assert next_id(f"d{MAX_BROKERS}") == NodeIdAssigned(BrokerId(MAX_BROKERS + 1))
