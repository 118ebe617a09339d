"""The same requests from clients without permission, to our nodes and to Apache Kafka with its authorizer.

    python -m tests.compatibility.refusals --jars DIR

records Kafka's refusals in refusals.json. ``--jars`` names those of Apache Kafka (``python -m tests.compatibility
--target kafka`` fetches them). The test is test_refusals.py.
"""

import argparse
import asyncio
import json
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import fields, is_dataclass
from datetime import timedelta
from pathlib import Path
from types import UnionType
from typing import Any
from uuid import UUID

from kio.schema.errors import ErrorCode

from ottla.broker.kafka.versions import OF_LOGINS, SUPPORTED_VERSIONS, ApiKey
from tests.broker.kafka.kio_bytes import frame_of, read_response, request_class, split_header
from tests.broker.kafka.node import Raw
from tests.helpers.ports import free_ports
from tests.log.builders import batch

from .oracle import ApacheKafka

RECORDED = Path(__file__).with_name("refusals.json")
PASSWORD = "secret"
USERS = ("nobody", "clerk")
"""The clerk may read and write the topic ``open``, use the group ``ours``, and nothing else."""
TOPICS = ("open", "closed")
GROUPS = ("ours", "theirs")
REFUSALS = {29, 30, 31, 53}
"""Codes for a topic, a group, the cluster and a transactional id. Other errors depend on the existing topics."""
NUMBERS = {"replica_id": -1, "generation_id": -1, "acks": -1, "max_bytes": 1000, "operation": 3, "permission_type": 3}
NUMBERS |= {"max_records": 10, "batch_size": 10}
NUMBERS |= {"resource_type_filter": 2, "resource_pattern_type": 3, "pattern_type_filter": 3}
TEXTS = {"member_id": "AAAAAAAAAAAAAAAAAAAAAA", "protocol_type": "consumer", "rack_id": "", "transactional_id": "bill"}
TEXTS |= {"assignor_name": "uniform", "principal": "User:a", "principal_filter": "User:a"}
TEXTS |= {"host": "*", "host_filter": "*"}
BY_NAME = (ApiKey.METADATA, ApiKey.DELETE_TOPICS)
"""Requests that name a topic or its id, but not both."""
COMING = {14, 15, 16}
"""Errors of a coordinator that has just been elected."""
ATTEMPTS_MAX = 300
GROUP = 32
KINDS = {"broker": (4, "1"), "group": (GROUP, None), "topic": (2, None)}
"""Resources with settings: their numbers, and names that do not depend on the request."""


class Wanted:
    """The topic, group and resource that a request names."""

    def __init__(self, topic: str, topic_id: UUID, group: str, kind: int = 2, name: str | None = None) -> None:
        self.topic, self.topic_id, self.group = topic, topic_id, group
        self.kind, self.name = kind, name or (group if kind == GROUP else topic)

    def text(self, field: str) -> str:
        if field in ("group_id", "groups_names", "groups", "coordinator_keys"):
            return self.group
        if field == "resource_name":
            return self.name
        return TEXTS.get(field, self.topic)


def request_about(schema: Any, wanted: Wanted) -> Any:
    """Build one of kio's classes, with valid values in the fields that matter."""
    return schema(**{field.name: _value(field, field.type, wanted) for field in fields(schema)})


def _value(field: Any, annotation: Any, wanted: Wanted) -> Any:
    if isinstance(annotation, UnionType):
        [annotation] = [each for each in annotation.__args__ if each is not type(None)]
    if field.name == "acknowledgement_batches":
        return ()  # a new session has nothing to acknowledge
    if getattr(annotation, "__origin__", None) is tuple:
        return (_value(field, annotation.__args__[0], wanted),)
    if hasattr(annotation, "__dataclass_fields__"):
        return request_about(annotation, wanted)
    if field.name == "resource_type":
        return wanted.kind
    match field.metadata["kafka_type"]:
        case "string":
            return wanted.text(field.name)
        case "records":
            return batch()
        case "bytes":
            return b""
        case "uuid":
            return wanted.topic_id
        case "bool":
            return False
        case "error_code":
            return ErrorCode.none
        case "timedelta_i32" | "timedelta_i64":
            return timedelta(seconds=10)
        case _:
            return NUMBERS.get(field.name, 0)


def codes(response: Any) -> set[int]:
    """Return all error codes of an answer."""
    if isinstance(response, tuple):
        return set().union(*map(codes, response))
    if not is_dataclass(response):
        return set()
    found = {int(getattr(response, each.name)) for each in fields(response) if each.name.endswith("error_code")}
    return found.union(*(codes(getattr(response, each.name)) for each in fields(response)))


def connected(address: str, user: str) -> Raw:
    """Connect as this user."""
    raw = Raw(address)
    assert raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN")).error_code == 0
    login = request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=f"\0{user}\0{PASSWORD}".encode())
    assert raw.ask(login).error_code == 0
    return raw


def subjects(key: ApiKey, ids: Mapping[str, UUID]) -> Iterable[tuple[str, Wanted]]:
    """Yield the subjects of each request, with their names."""
    if key in (ApiKey.DESCRIBE_CONFIGS, ApiKey.ALTER_CONFIGS, ApiKey.INCREMENTAL_ALTER_CONFIGS):
        for name, (kind, fixed) in KINDS.items():
            yield name, Wanted("closed", ids["closed"], "theirs", kind, fixed)
    else:
        for topic in TOPICS:
            for group in GROUPS:
                yield f"{topic} {group}", Wanted(topic, UUID(int=0) if key in BY_NAME else ids[topic], group)


def ask_all(
    address: str, ids: Mapping[str, UUID], version_of: Callable[[ApiKey], int | None]
) -> dict[str, list[int] | None]:
    """Return the error codes of each answer by request, version, user and subject, or None for a closed connection."""
    found: dict[str, list[int] | None] = {}
    keys = set(SUPPORTED_VERSIONS) - set(OF_LOGINS) - {ApiKey.API_VERSIONS}
    for key in sorted(keys, key=lambda key: (key is not ApiKey.FIND_COORDINATOR, key)):  # creates the internal topics
        version = version_of(key)
        if version is None:
            continue
        for user in USERS:
            for about, wanted in subjects(key, ids):
                request = request_about(request_class(key, version), wanted)
                found[f"{key.name} {version} {user}: {about}"] = _handle(address, user, key, request)
    return found


def _handle(address: str, user: str, key: ApiKey, request: Any) -> list[int] | None:
    version = request.__version__
    for _ in range(ATTEMPTS_MAX):
        with connected(address, user) as raw:
            raw.send(frame_of(request))
            response = raw.receive()
        if response is None:
            return None
        found = codes(read_response(key, version, split_header(key, version, response)[1]))
        if not found & COMING:
            return sorted(found)
        time.sleep(0.1)
    raise AssertionError(f"{key.name} is never answered")


def recorded() -> dict[str, list[int] | None]:
    return dict(json.loads(RECORDED.read_text()))


# --- Apache Kafka ----------------------------------------------------------------------------------------------------

SETTINGS = """
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{quorum},CLIENTS://127.0.0.1:{clients}
advertised.listeners=PLAINTEXT://127.0.0.1:{port},CLIENTS://127.0.0.1:{clients}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,CLIENTS:SASL_PLAINTEXT
sasl.enabled.mechanisms=PLAIN
listener.name.clients.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required {users};
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
default.replication.factor=1
min.insync.replicas=1
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
"""


async def record(jars: Path, directory: Path) -> None:
    """Write Apache Kafka's refusals into refusals.json."""
    [clients] = free_ports(1)
    kafka = ApacheKafka(directory, jars, size=1)
    node = kafka.node(1)
    own = dict(line.split("=", 1) for line in node._settings.read_text().split() if "=" in line)
    users = " ".join(f'user_{user}="{PASSWORD}"' for user in USERS)
    quorum = own["controller.quorum.voters"].rpartition(":")[2]
    more = SETTINGS.format(port=node.port, quorum=quorum, clients=clients, users=users)
    node._settings.write_text(node._settings.read_text() + more)
    try:
        await kafka.start()
        found = await asyncio.to_thread(_recorded_from, kafka.kafka_servers, f"127.0.0.1:{clients}")
    finally:
        await kafka.__aexit__()
    lines = (f"{json.dumps(name)}: {json.dumps(value)}" for name, value in found.items())
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def _uuid(topic_id: Any) -> UUID:
    """Convert librdkafka's two numbers."""
    halves = (topic_id.get_most_significant_bits(), topic_id.get_least_significant_bits())
    return UUID(bytes=b"".join(half.to_bytes(8, "big", signed=True) for half in halves))


def _recorded_from(own: str, clients: str) -> dict[str, list[int] | None]:
    from confluent_kafka import TopicCollection
    from confluent_kafka.admin import (
        AclBinding,
        AclOperation,
        AclPermissionType,
        AdminClient,
        NewTopic,
        ResourcePatternType,
        ResourceType,
    )

    admin = AdminClient({"bootstrap.servers": own, "log_level": 0})
    for made in admin.create_topics([NewTopic(topic, 1, 1) for topic in TOPICS]).values():
        made.result(60)
    allowed = [
        (ResourceType.TOPIC, "open", AclOperation.READ),
        (ResourceType.TOPIC, "open", AclOperation.WRITE),
        (ResourceType.GROUP, "ours", AclOperation.READ),
    ]
    entries = [
        AclBinding(kind, name, ResourcePatternType.LITERAL, "User:clerk", "*", operation, AclPermissionType.ALLOW)
        for kind, name, operation in allowed
    ]
    for done in admin.create_acls(entries).values():
        done.result(60)
    with Raw(own) as raw:
        response = raw.ask(request_class(ApiKey.API_VERSIONS, 2)())
    newest = {int(each.api_key): each.max_version for each in response.api_keys}
    known = admin.describe_topics(TopicCollection([*TOPICS]))
    ids = {name: _uuid(future.result(60).topic_id) for name, future in known.items()}

    def version_of(key: ApiKey) -> int | None:
        return None if key not in newest else min(newest[key], SUPPORTED_VERSIONS[key].newest)

    about = request_about(request_class(ApiKey.FIND_COORDINATOR, 4), Wanted("open", ids["open"], "ours"))
    while REFUSALS.intersection(_handle(clients, "clerk", ApiKey.FIND_COORDINATOR, about) or ()):
        time.sleep(0.1)  # the broker does not know the entries yet
    return ask_all(clients, ids, version_of)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jars", type=Path, required=True)
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(record(parser.parse_args().jars, Path(temporary)))
