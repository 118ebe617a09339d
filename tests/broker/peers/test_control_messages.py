"""A broker can send only a broker's commands to the controller, and only in its own name."""

import pytest
from msgspec.structs import replace

from ottla.broker.peers.controller_channel import SubmitRequest, decode_request, encode, may_submit
from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId, TopicId
from ottla.raft.metadata.commands import (
    AllocateProducerIds,
    AlterConfigs,
    AssignNodeId,
    Body,
    Command,
    ConfigChange,
    CreateTopic,
    DeleteTopic,
    DrainBroker,
    FenceBroker,
    RegisterBroker,
    Requester,
    UnfenceBroker,
    decode_command,
    encode_command,
)
from ottla.raft.metadata.feature_levels import NEWEST, level_of
from ottla.raft.metadata.legacy import AlterConfigs1
from ottla.raft.metadata.security.commands import RemoveUser
from ottla.raft.peers.feature_levels import KNOWN

A, B = BrokerId(1), BrokerId(2)
OF_A, OF_B = Requester(A, BrokerEpoch(5), 0), Requester(B, BrokerEpoch(5), 0)
TOPIC = TopicId("A" * 22)
REGISTRATION = RegisterBroker(A, "run", DirectoryId("d"), "host", 1, None, False)


@pytest.mark.parametrize(
    "body",
    [
        AllocateProducerIds(1),
        AssignNodeId(DirectoryId("d"), BrokerId(4)),
        AlterConfigs(TOPIC, "", (), level=NEWEST),
        CreateTopic("t", TOPIC, level=NEWEST),
        DeleteTopic(TOPIC),
        DrainBroker(A, BrokerEpoch(5)),
        RemoveUser("u"),
    ],
)
def test_in_its_own_name_only(body: Body) -> None:
    assert may_submit(A, Command(0, OF_A, body))
    assert not may_submit(A, Command(0, OF_B, body)), "in another's name"
    assert not may_submit(A, Command(0, None, body)), "in nobody's, where a retry would do it twice"


@pytest.mark.parametrize("body", [FenceBroker(B, BrokerEpoch(5)), UnfenceBroker(A, BrokerEpoch(5))])
def test_not_what_the_controller_decides(body: Body) -> None:
    assert not may_submit(A, Command(0, OF_A, body))
    assert not may_submit(A, Command(0, None, body))


def test_it_registers_and_drains_itself_only() -> None:
    assert may_submit(A, Command(0, None, REGISTRATION))
    assert not may_submit(A, Command(0, None, replace(REGISTRATION, broker_id=B)))
    assert not may_submit(A, Command(0, OF_A, DrainBroker(B, BrokerEpoch(5))))


def test_the_last_releases_change_of_flush_is_proposed_in_a_form_that_it_knows() -> None:
    sent = Command(0, OF_A, AlterConfigs1(TOPIC, "", (ConfigChange("flush", "set", "ack"),)))
    command = decode_request(encode(1, SubmitRequest(sent)))[1].command.current()
    assert may_submit(A, command)
    body = decode_command(encode_command(command)).body
    assert (level_of(body), [(it.key, it.value) for it in body.changes]) == (KNOWN.oldest, [("flush", "ack")])
