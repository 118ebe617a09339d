"""Any broker manages topics. With an old image, it neither denies a new topic nor returns one that was replaced."""

import pytest

from ottla.broker.api.controller_client import ControllerClient
from ottla.broker.api.topics import TopicsApi
from ottla.broker.errors import ApiError
from ottla.log.model import BrokerId
from ottla.protocol.admin import CreatePartitionsRequest, CreateTopicRequest, DeleteTopicRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.commands import CreatePartitions5, CreateTopic, DeleteTopic
from ottla.raft.metadata.image import empty_image
from ottla.raft.metadata.results import Done, PartitionCreation

from ...simulation.crashing_storage import SeededRandomSource
from ..small_quorum import OTHER, TOPIC, A, OneBroker, SmallQuorum


class Channel:
    """A controller that knows the quorum's index, and accepts every command."""

    def __init__(self, quorum: SmallQuorum) -> None:
        self.quorum = quorum
        self.asked: list[object] = []

    async def commit_index(self) -> int:
        return self.quorum.image.index

    async def submit(self, body, timeout_s=None, *, change_id=None):
        self.asked.append(body)
        if isinstance(body, CreateTopic):
            return self.quorum.decide(body), self.quorum.index
        return (Done() if isinstance(body, DeleteTopic) else PartitionCreation(body.topic_id, body.new_count)), 1


@pytest.fixture
def lagging():
    """Return the API of a broker with an old image, which becomes newer when the broker waits for it."""
    quorum = SmallQuorum(A)
    broker = OneBroker(quorum)
    channel = Channel(quorum)

    async def wait_applied(index: int, timeout_s: float) -> None:
        if index == quorum.image.index:
            broker.manager.apply_image(quorum.image)

    controller = ControllerClient(
        manager=broker.manager, machine=quorum.machine, channel=channel, wait_applied=wait_applied, timeout_s=5.0
    )
    api = TopicsApi(
        controller=controller,
        rng=SeededRandomSource(1),
        default_partitions=1,
        default_replication_factor=None,
    )
    broker.manager.image = empty_image()
    return quorum, broker, api, channel


async def test_a_topic_this_node_has_not_heard_of_is_found(lagging):
    quorum, _, api, channel = lagging
    quorum.create("t", TOPIC, A)
    await api.delete(DeleteTopicRequest("t"))
    await api.grow(CreatePartitionsRequest("t", 4))
    assert [type(body) for body in channel.asked] == [DeleteTopic, CreatePartitions5]


async def test_a_topic_made_again_is_the_new_one(lagging):
    quorum, broker, api, channel = lagging
    quorum.create("t", TOPIC, A)
    broker.manager.image = quorum.image
    quorum.decide(DeleteTopic(TOPIC))
    quorum.create("t", OTHER, A)
    await api.delete(DeleteTopicRequest("t"))
    assert channel.asked == [DeleteTopic(OTHER)]


async def test_a_topic_that_nobody_knows_is_refused(lagging):
    _, _, api, channel = lagging
    with pytest.raises(ApiError) as refused:
        await api.delete(DeleteTopicRequest("t"))
    assert refused.value.error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert channel.asked == []


@pytest.mark.parametrize(
    ("request_", "error", "says"),
    [
        (CreateTopicRequest("t", assignments=((BrokerId(0),),)), ErrorCode.INVALID_REPLICA_ASSIGNMENT, "begin at 1"),
        (CreateTopicRequest("t" * 2000), ErrorCode.INVALID_REQUEST, "length <= 1024 - at `name`"),
    ],
    ids=["id", "name"],
)
async def test_what_no_controller_can_read_is_not_sent_to_one(lagging, request_, error, says):
    """It would end the control stream, be sent again, and so cost the broker its session."""
    _, _, api, channel = lagging
    with pytest.raises(ApiError) as refused:
        await api.create(request_)
    assert refused.value.error is error
    assert says in str(refused.value)
    assert channel.asked == []
