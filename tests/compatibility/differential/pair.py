"""One node of Ottla and one broker of Apache Kafka, which get the same requests."""

import dataclasses
import enum
import reprlib
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from ottla.broker.kafka.versions import SUPPORTED_VERSIONS, ApiKey
from tests.broker.kafka.kio_bytes import frame_of, inner, read_response, request_class, split_header
from tests.broker.kafka.node import Raw
from tests.helpers.polling import wait_until

CLOSED = "the connection was closed"
LOADING = {5, 6, 14, 15, 16, 51}
"""Errors of a leader or coordinator that is not ready, and CONCURRENT_TRANSACTIONS. The request is sent again."""
NOT_COMPARED = {"throttle_time", "error_message", "batch_index_error_message", "documentation", "node_endpoints"}
"""Texts for people, and addresses."""
_SHORT = reprlib.Repr()
_SHORT.maxlevel, _SHORT.maxdict, _SHORT.maxlist, _SHORT.maxstring, _SHORT.maxother = 9, 20, 4, 40, 24


class Broker:
    """A connection. Requests and responses are dicts; a request may have fields that its version lacks."""

    def __init__(self, address):
        self._address = address
        self._raw = Raw(address)
        self.topic_ids = {}
        self.producers = {}  # id and epoch by the scenario's name

    def close(self):
        self._raw.__exit__(None, None, None)

    def ask(self, key, version, fields):
        self.send(key, version, fields)
        return self.receive(key, version)

    def send(self, key, version, fields):
        self._raw.send(frame_of(self._entity(request_class(key, version), fields)))

    def receive(self, key, version):
        try:
            response = self._raw.receive()
        except TimeoutError:
            raise AssertionError(f"{self._address} does not answer {key.name} of version {version}") from None
        if response is None:
            self.close()
            self._raw = Raw(self._address)
            return CLOSED
        return self._plain(read_response(key, version, split_header(key, version, response)[1]))

    def ask_when_ready(self, key, version, fields):
        return self.ask_until(key, version, fields, lambda response: not LOADING & set(errors_in(response)))

    def ask_until(self, key, version, fields, is_done):
        return wait_until(lambda: self.ask(key, version, fields), accept=is_done)

    def _entity(self, schema, given):
        made = {}
        for field in dataclasses.fields(schema):
            if field.name not in given:
                continue
            value, kind = given[field.name], field.metadata.get("kafka_type", "")
            if kind == "uuid":  # the scenario gives the topic's name
                value = self.topic_ids.get(value, UUID(int=99))
            elif kind.startswith("timedelta"):
                value = timedelta(milliseconds=value)
            elif isinstance(value, list):
                value = tuple(each if kind else self._entity(inner(schema, field.name), each) for each in value)
            made[field.name] = value
        return schema(**made)

    def _plain(self, value):
        if dataclasses.is_dataclass(value):
            names = [field.name for field in dataclasses.fields(value) if field.name not in NOT_COMPARED]
            return {name: self._plain(getattr(value, name)) for name in names}
        if isinstance(value, tuple):
            return [self._plain(each) for each in value]
        if isinstance(value, UUID):
            return next((name for name, known in self.topic_ids.items() if known == value), value)
        if isinstance(value, datetime):
            return "the broker's time"
        return int(value) if isinstance(value, enum.Enum) else value

    def producer_name(self, producer_id):
        return next((name for name, (known, _) in self.producers.items() if known == producer_id), producer_id)


def errors_in(value):
    if isinstance(value, dict):
        for name, each in value.items():
            yield from [each] if name.endswith("error_code") else errors_in(each)
    elif isinstance(value, list):
        for each in value:
            yield from errors_in(each)


class Difference(NamedTuple):
    """``kind`` names the sort of request, and ``request`` has what is needed to understand this one."""

    kind: str
    request: object
    ottla: object
    kafka: object

    def __str__(self):
        request, ottla, kafka = map(_SHORT.repr, self[1:])
        return f"{self.kind}: {request}\n  Ottla: {ottla}\n  Kafka: {kafka}"


class Pair:
    """Both brokers, and the differences between their responses so far."""

    def __init__(self, ottla, kafka, rng, prefix):
        self.brokers = self.ottla, self.kafka = Broker(ottla), Broker(kafka)
        self.rng = rng
        self.differences = []
        self.compared = 0
        self._prefix, self._names = prefix, 0

    def close(self):
        for broker in self.brokers:
            broker.close()

    def name(self):
        self._names += 1
        return f"{self._prefix}-{self._names}"

    def version(self, key, oldest=0):
        return self.rng.randint(max(oldest, SUPPORTED_VERSIONS[key].oldest), SUPPORTED_VERSIONS[key].newest)

    def compare(self, kind, request, ottla, kafka):
        self.compared += 1
        if ottla != kafka:
            self.differences.append(Difference(kind, request, ottla, kafka))

    def both(self, kind, key, version, fields, view=lambda broker, response: response):
        """Send a request to both, and compare the views of the responses. ``fields`` may depend on the broker."""
        found = []
        for broker in self.brokers:
            request = fields(broker) if callable(fields) else fields
            response = broker.ask_when_ready(key, version, request)
            found.append(CLOSED if response is CLOSED else view(broker, response))
        self.compare(kind, (key.name, version, request), *found)
        return found

    def topic(self, partitions=1, **configs):
        """Create a topic that retention leaves alone, and wait until both serve it."""
        name = self.name()
        configs = {"retention.ms": -1} | {key.replace("_", "."): value for key, value in configs.items()}
        for broker in self.brokers:
            response = broker.ask(ApiKey.CREATE_TOPICS, 7, creation(name, configs, partitions))
            assert not any(errors_in(response)), response
            broker.topic_ids[name] = response["topics"][0]["topic_id"]
            ends = [{"partition_index": index, "timestamp": -1} for index in range(partitions)]
            request = {"replica_id": -1, "topics": [{"name": name, "partitions": ends}]}
            broker.ask_until(ApiKey.LIST_OFFSETS, 1, request, lambda response: not any(errors_in(response)))
        return name

    def producer(self, *, transactional=False):
        """Give a new producer its id and epoch on both brokers, and return its name."""
        name = self.name()
        for broker in self.brokers:
            if transactional:
                broker.ask_when_ready(ApiKey.FIND_COORDINATOR, 2, {"key": name, "key_type": 1})
            request = {"transactional_id": name if transactional else None, "transaction_timeout": 600_000}
            response = broker.ask_when_ready(ApiKey.INIT_PRODUCER_ID, 4, request)
            assert not response["error_code"], response
            broker.producers[name] = response["producer_id"], response["producer_epoch"]
        return name

    def group(self):
        name = self.name()
        for broker in self.brokers:
            broker.ask_when_ready(ApiKey.FIND_COORDINATOR, 2, {"key": name, "key_type": 0})
        return name


def creation(name, configs, partitions=1):
    entries = [{"name": key, "value": None if value is None else str(value)} for key, value in configs.items()]
    topic = {"name": name, "num_partitions": partitions, "replication_factor": 1, "assignments": [], "configs": entries}
    return {"topics": [topic], "timeout": 60_000}
