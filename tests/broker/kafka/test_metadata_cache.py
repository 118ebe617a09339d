"""Answers to Metadata are remembered until their content changes."""

from typing import Any

import pytest

from ottla.broker.kafka.apis import metadata
from ottla.broker.kafka.apis.metadata import MetadataHandler
from ottla.broker.kafka.request_context import AdvertisedAddress, KafkaClient
from ottla.broker.kafka.versions import ApiKey
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import MetadataResponse, TopicMetadata

from .kio_bytes import body_of, inner, read_response, request_class


async def aside(call: Any) -> Any:
    return call()


class FakeView:
    """A cluster of two nodes. The test changes ``index`` and ``quorum_leader``."""

    def __init__(self) -> None:
        self.index = 1
        self.quorum_leader: int | None = None
        self.asked = 0
        self.topics: tuple[TopicMetadata, ...] = ()
        self.brokers: dict[int, str] = {}
        self.security = object()

    @property
    def image(self) -> "FakeView":
        return self

    async def call(self, request: Any, response: Any) -> MetadataResponse:
        self.asked += 1
        leader: Any = self.quorum_leader
        return MetadataResponse("c", self.index, BrokerId(1), leader, 1, (), self.topics)

    def addresses(self, caller: KafkaClient) -> dict[BrokerId, AdvertisedAddress]:
        return {BrokerId(number): AdvertisedAddress(caller.local_host, 9092) for number in (1, 2)}


async def test_a_response_is_cached_until_topics_brokers_or_the_controller_change() -> None:
    view = FakeView()
    responses = MetadataHandler(view)  # type: ignore[arg-type]
    request = request_class(ApiKey.METADATA, 8)(
        topics=(), include_cluster_authorized_operations=False, include_topic_authorized_operations=False
    )

    async def controller() -> int:
        body = await responses.handle(KafkaClient("", ""), 8, memoryview(body_of(request)), 0, aside)
        return int(read_response(ApiKey.METADATA, 8, body).controller_id)

    assert [await controller(), await controller(), view.asked] == [1, 1, 1]
    view.quorum_leader = 2  # known again, and nothing new is in the log
    assert [await controller(), await controller(), view.asked] == [2, 2, 2]
    view.index = 2  # after a command that changed no topic and no broker
    assert [await controller(), view.asked] == [2, 2]
    view.index, view.brokers = 3, {}
    assert [await controller(), await controller(), view.asked] == [2, 2, 3]
    view.index, view.topics = 4, (TopicMetadata(ErrorCode.NONE, "t", None, ()),)
    assert [await controller(), await controller(), view.asked] == [2, 2, 4]
    view.index, view.security = 5, object()
    assert [await controller(), await controller(), view.asked] == [2, 2, 5]


def request(*names: str) -> memoryview:
    schema = request_class(ApiKey.METADATA, 4)
    topics = tuple(inner(schema, "topics")(name=name) for name in names)
    return memoryview(body_of(schema(topics=topics, allow_auto_topic_creation=True)))


async def test_missing_topics_are_looked_up_again() -> None:
    """A missing topic may be created without a change of this node's image, so each request looks again."""
    view = FakeView()
    responses = MetadataHandler(view)  # type: ignore[arg-type]
    for error, asked in ((ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, [1, 2]), (ErrorCode.NONE, [3, 3])):
        view.topics = (TopicMetadata(error, "t", None, ()),)
        for times in asked:
            await responses.handle(KafkaClient("", ""), 4, request("t"), 0, aside)
            assert view.asked == times


async def test_each_client_gets_the_address_by_which_it_connected() -> None:
    responses = MetadataHandler(FakeView())  # type: ignore[arg-type]
    for host in ("10.0.0.1", "10.0.0.2", "10.0.0.1"):
        body = await responses.handle(KafkaClient("", host), 4, request(), 0, aside)
        assert [broker.host for broker in read_response(ApiKey.METADATA, 4, body).brokers] == [host, host]


async def test_a_response_is_cached_per_listener() -> None:
    view = FakeView()
    responses = MetadataHandler(view)  # type: ignore[arg-type]
    for listener, asked in (("ONE", 1), ("TWO", 2), ("ONE", 2)):
        await responses.handle(KafkaClient("", "", listener), 4, request(), 0, aside)
        assert view.asked == asked


async def test_what_is_remembered_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata, "CACHE_BYTES_MAX", 4_000)
    responses = MetadataHandler(FakeView())  # type: ignore[arg-type]
    for number in range(200):
        await responses.handle(KafkaClient("", ""), 4, request(f"topic-{number}"), 0, aside)
        held = sum(len(key.request_body) + len(body) for key, (_, body, _) in responses._cache.items())
        assert 0 < held <= 4_000
