"""The metadata of a recovered quorum: no number is used twice, and old in-sync sets elect no leader."""

from collections.abc import Callable

import pytest

from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId, TopicId
from ottla.raft.metadata.commands import (
    AllocateProducerIds,
    AssignNodeId,
    Command,
    Election,
    ElectLeaders,
    RegisterBroker,
    Requester,
    UnfenceBroker,
    encode_command,
)
from ottla.raft.metadata.image import ANY_REPLICA, MetadataImage, Partition, empty_image
from ottla.raft.metadata.image_codec import decode_image, encode_image
from ottla.raft.metadata.legacy import CreateTopic1
from ottla.raft.metadata.recovered_image import recovered_image
from ottla.raft.metadata.results import CommandResult, NodeIdAssigned, ProducerIdBlock, Registered, decode_result
from ottla.raft.metadata.state_machine import MetadataStateMachine
from tests.simulation.planted.recovery import RECOVERY

TOPIC = TopicId("A" * 22)
INDEX = 1_000_100


class Quorum:
    """Applies commands, one index after another."""

    def __init__(self, image: MetadataImage) -> None:
        self.machine = MetadataStateMachine(image)

    def do(self, body: object, requester: Requester | None = None) -> CommandResult:
        command = Command(0, requester, body)  # type: ignore[arg-type]
        return decode_result(self.machine.apply(self.machine.image.index + 1, 1, encode_command(command)))

    def start(self, broker: int, incarnation: str, previous: int | None = None) -> int:
        """Register and unfence. Returns the broker epoch."""
        registered = self.do(
            RegisterBroker(
                broker_id=BrokerId(broker),
                incarnation_id=f"{broker} {incarnation}",
                directory_id=DirectoryId(f"d{broker}"),
                host="h",
                port=1,
                rack=None,
                unclean=False,
                previous_broker_epoch=None if previous is None else BrokerEpoch(previous),
            )
        )
        assert isinstance(registered, Registered)
        self.do(UnfenceBroker(BrokerId(broker), registered.broker_epoch))
        return registered.broker_epoch

    @property
    def partition(self) -> Partition:
        found = self.machine.image.partition(TOPIC, 0)
        assert found is not None
        return found


def old_quorum() -> tuple[Quorum, dict[int, int]]:
    old = Quorum(empty_image("c", 2))
    epochs = {broker: old.start(broker, "first") for broker in (1, 2, 3)}
    old.do(AssignNodeId(DirectoryId("d4"), BrokerId(4)))
    old.do(CreateTopic1("t", TOPIC, partition_count=1, replication_factor=3))
    old.do(AllocateProducerIds(1000))
    return old, epochs


def test_an_old_in_sync_set_elects_nobody_and_an_operator_may() -> None:
    old, epochs = old_quorum()
    assert set(old.partition.isr) == {1, 2, 3}
    new = Quorum(decode_image(encode_image(recovered_image(old.machine.image, INDEX))))
    assert all(broker.fenced for broker in new.machine.image.brokers.values())
    for broker in (3, 1, 2):
        new.start(broker, "second", epochs[broker])
        assert (new.partition.leader, new.partition.isr, new.partition.elr) == (None, (), ())
        assert new.partition.last_known_leader == ANY_REPLICA
    new.do(ElectLeaders((Election(TOPIC, 0),), unclean=True, leader=BrokerId(3)))
    assert (new.partition.leader, new.partition.isr, new.partition.last_known_leader) == (3, (3,), None)


def test_no_number_is_given_out_twice() -> None:
    old, epochs = old_quorum()
    new = Quorum(recovered_image(old.machine.image, INDEX))
    before = old.partition
    # changes of the old quorum after the copy was made
    for number in range(900):
        old.do(AssignNodeId(DirectoryId(f"late {number}"), BrokerId(4)))
        old.do(AllocateProducerIds(1_000_000))
        old.do(ElectLeaders((Election(TOPIC, 0),)))
    late = old.do(AssignNodeId(DirectoryId("last"), BrokerId(4)))
    block = old.do(AllocateProducerIds(1))
    assert isinstance(late, NodeIdAssigned)
    assert isinstance(block, ProducerIdBlock)

    assert new.start(2, "second", epochs[2]) > INDEX
    given = new.do(AssignNodeId(DirectoryId("new"), BrokerId(4)))
    assert isinstance(given, NodeIdAssigned)
    assert given.node_id > late.node_id
    first = new.do(AllocateProducerIds(1))
    assert isinstance(first, ProducerIdBlock)
    assert first.start > block.start
    assert new.partition.leader_epoch >= before.leader_epoch + 1000
    assert new.partition.partition_epoch >= before.partition_epoch + 1000
    known = new.do(AssignNodeId(DirectoryId("d4"), BrokerId(4)))
    assert known == NodeIdAssigned(BrokerId(4)), "a directory keeps its id"


@pytest.mark.parametrize(
    ("name", "test"),
    [
        ("old_in_sync_sets", test_an_old_in_sync_set_elects_nobody_and_an_operator_may),
        ("leader_epochs_reused", test_no_number_is_given_out_twice),
    ],
)
def test_a_planted_bug_is_noticed(name: str, test: Callable[[], None]) -> None:
    with RECOVERY[name].plant(), pytest.raises(AssertionError):
        test()
