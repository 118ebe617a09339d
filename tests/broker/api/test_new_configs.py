"""A rule in the newest table is all that a config needs, and a cluster below that level refuses it."""

from collections.abc import Iterator
from unittest.mock import patch

import msgspec
import pytest

from ottla.broker.api.configs import ConfigsApi
from ottla.broker.api.controller_client import ControllerClient
from ottla.broker.api.topics import TopicsApi
from ottla.broker.errors import ApiError
from ottla.broker.settings import Settings
from ottla.protocol.admin import AlterConfigsRequest, ConfigOp, CreateTopicRequest, DescribeConfigsRequest
from ottla.protocol.config_rules import ConfigRule
from ottla.protocol.config_tables import NEWEST_TABLES, TABLES
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_configs import GROUP_TABLES, NEWEST_GROUP_CONFIGS
from ottla.raft.metadata.commands import AlterConfigs, LongConfigChange
from ottla.raft.metadata.feature_levels import NEWEST, level_of
from ottla.raft.metadata.image_codec import decode_image, encode_image
from ottla.raft.metadata.results import Done, Refused
from ottla.raft.metadata.state_machine import UNKNOWN_COMMAND

from ...simulation.crashing_storage import SeededRandomSource
from ..small_quorum import A, OneBroker, SmallQuorum

NAME, RULE = "example.count", ConfigRule("int", "1", 0, 9)
OWNERS = {"topic": {"topic": "t"}, "cluster": {"topic": None}, "group": {"topic": None, "group": "g"}}
UNSUPPORTED = f"{NAME}.* is not supported"


class Node:
    """The handlers of a broker, and the quorum that decides their commands at once."""

    def __init__(self, level: int) -> None:
        self.quorum, self.sent = SmallQuorum(A, level=level), []
        self.manager = OneBroker(self.quorum).manager
        self.finalize(level)
        controller = ControllerClient(
            manager=self.manager,
            machine=self.quorum.machine,
            channel=self,
            wait_applied=self.wait_applied,
            timeout_s=5.0,
        )
        self.configs = ConfigsApi(manager=self.manager, controller=controller, settings=Settings())
        self.topics = TopicsApi(
            controller=controller, rng=SeededRandomSource(1), default_partitions=1, default_replication_factor=None
        )

    def finalize(self, level: int) -> None:
        self.quorum.finalize(level)
        self.manager.image = self.quorum.image

    async def commit_index(self) -> int:
        return self.quorum.image.index

    async def submit(self, body, timeout_s, *, change_id):
        self.sent.append(body)
        return self.quorum.decide(body), self.quorum.index

    async def wait_applied(self, index: int, timeout_s: float) -> None:
        self.manager.image = decode_image(encode_image(self.quorum.image))  # as from a snapshot

    async def set(self, owner: str, value: str, **options: bool) -> None:
        changes = (ConfigOp(NAME, "set", value),)
        await self.configs.alter(AlterConfigsRequest(broker="", changes=changes, **OWNERS[owner], **options))

    async def described(self, owner: str) -> tuple[str, str] | None:
        entries = (await self.configs.describe(DescribeConfigsRequest(**OWNERS[owner]))).configs
        return next(((entry.value, entry.source) for entry in entries if entry.name == NAME), None)


@pytest.fixture
def in_newest_tables() -> Iterator[None]:
    with (
        patch.dict(NEWEST_TABLES.topic, {NAME: RULE}),
        patch.dict(NEWEST_TABLES.broker, {NAME: RULE}),
        patch.dict(NEWEST_GROUP_CONFIGS, {NAME: RULE}),
    ):
        yield


def test_the_unreleased_level_has_tables_of_its_own() -> None:
    assert max(TABLES) == max(GROUP_TABLES) == NEWEST


async def test_a_new_config_is_given_at_creation_once_the_cluster_is_at_its_level(in_newest_tables: None) -> None:
    node, request = Node(NEWEST - 1), CreateTopicRequest("t", configs={NAME: " +5"})
    for validate_only in (True, False):
        with pytest.raises(ApiError, match=UNSUPPORTED):
            await node.topics.create(msgspec.structs.replace(request, validate_only=validate_only))
    node.finalize(NEWEST)
    await node.topics.create(request)
    assert await node.described("topic") == ("5", "topic")


@pytest.mark.parametrize("owner", OWNERS)
async def test_a_new_config_is_set_once_the_cluster_is_at_its_level(in_newest_tables: None, owner: str) -> None:
    node = Node(NEWEST - 1)
    await node.topics.create(CreateTopicRequest("t"))
    with pytest.raises(ApiError, match=UNSUPPORTED) as refused:
        await node.set(owner, "5")
    assert refused.value.error is ErrorCode.INVALID_CONFIG
    assert await node.described(owner) is None
    assert max(map(level_of, node.sent)) < NEWEST, "the release before must know each command"
    node.finalize(NEWEST)
    await node.set(owner, "5", validate_only=True)
    assert await node.described(owner) == ("1", "default")
    await node.set(owner, "+5")
    assert await node.described(owner) == ("5", owner)
    with pytest.raises(ApiError, match=f"{NAME} is a whole number from 0 to 9, not '10'$"):
        await node.set(owner, "10")


async def test_a_later_level_needs_only_its_tables() -> None:
    later = NEWEST + 1
    tables = NEWEST_TABLES.extended(topic={NAME: RULE}, broker={}, defaults={"log.x": NAME}, cluster_only=("log.x",))
    node, change = Node(NEWEST), (LongConfigChange("log.x", "set", "5"),)
    with (
        patch.dict(TABLES, {later: tables}),
        patch("ottla.raft.metadata.image_codec.NEWEST", later),
    ):
        too_early = node.quorum.decide(AlterConfigs(None, "", change, level=later))
        assert too_early == Refused("INVALID_REQUEST", UNKNOWN_COMMAND)
        node.finalize(later)
        await node.topics.create(CreateTopicRequest("t", configs={NAME: "5"}))
        await node.set("topic", "6")
        assert "same for all brokers" in node.quorum.decide(AlterConfigs(None, str(A), change, level=later)).message
        assert node.quorum.decide(AlterConfigs(None, "", change, level=later)) == Done()
        # A broker that has not yet applied the new level is refused, and removes nothing.
        lagging = AlterConfigs(None, "", (LongConfigChange("log.level", "set", "debug"),), level=NEWEST)
        assert isinstance(node.quorum.decide(lagging), Refused)
    assert node.quorum.image.topics["t"].configs == {NAME: "6"}
    assert node.quorum.image.broker_configs[""]["log.x"] == "5"
