"""A broker that remembers the requests of the handlers, and answers as a test says."""

from datetime import timedelta
from types import SimpleNamespace
from typing import Any

from ottla.broker.errors import ApiError
from ottla.broker.kafka.codec.frames import RequestHeader
from ottla.broker.kafka.request_context import AdvertisedAddress, BrokerView, EndTxnFence, KafkaClient
from ottla.broker.kafka.router import _handlers
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.security.quotas import QuotaManager
from ottla.log.model import BrokerId, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.feature_levels import NEWEST
from ottla.raft.metadata.image import KAFKA, NO_SECURITY

TOPIC_ID = TopicId("T" * 21 + "A")


class FakeView:
    """A cluster with topic ``t``.

    ``response`` belongs to the next request: an error to refuse with, or a function of it.
    """

    local = BrokerId(1)
    quorum_leader = 1

    def __init__(self, response: Any = None, *, addresses: dict[int, AdvertisedAddress] | None = None) -> None:
        self.response = response
        self.end_txn_fence = EndTxnFence()
        self.api = SimpleNamespace(meter=QuotaManager(), now_s=lambda: 0.0)
        self.asked: list[Any] = []
        self._addresses = {BrokerId(n): a for n, a in (addresses or {1: AdvertisedAddress("h", 9092)}).items()}
        topic = SimpleNamespace(topic_id=TOPIC_ID, name="t", partitions=range(20_000))
        self.image = SimpleNamespace(
            feature_level=NEWEST,
            open_level=NEWEST,
            topics={"t": topic},
            topic_names={TOPIC_ID: "t"},
            brokers={number: SimpleNamespace(rack=None, listeners=()) for number in self._addresses},
            group_configs={},
            broker_configs={},
            security=NO_SECURITY,
            topic_by_id=lambda topic_id: topic if topic_id == TOPIC_ID else None,
        )

    async def call(self, request: Any, response: Any, *, checked: bool = False) -> Any:
        self.asked.append(request)
        if isinstance(self.response, ErrorCode):
            raise ApiError(self.response, "no")
        return self.response(request) if callable(self.response) else self.response

    def address(self, caller: KafkaClient, broker_id: BrokerId) -> AdvertisedAddress | None:
        return self._addresses.get(broker_id)

    registered_address = address
    topic_id = BrokerView.topic_id

    def addresses(self, caller: KafkaClient) -> dict[BrokerId, AdvertisedAddress]:
        return self._addresses


async def handled(view: FakeView, entity: Any, listener: str = KAFKA, caller: KafkaClient | None = None) -> Any:
    """Return the answer to one of kio's requests, before it is encoded."""
    key = ApiKey(entity.__api_key__)
    header = RequestHeader(key, entity.__version__, 1, "client", 0)
    response = await _handlers()[key](view, caller or KafkaClient("10.0.0.9", "10.0.0.1", listener), header, entity)  # type: ignore[arg-type]
    return response() if callable(response) else response


def code_of(response: Any) -> int:
    """Return the error code of the one partition."""
    [topic] = response["topics"]
    [partition] = topic["partitions"]
    return int(partition["error_code"])


def milliseconds(number: int) -> timedelta:
    return timedelta(milliseconds=number)
