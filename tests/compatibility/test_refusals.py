"""Our nodes refuse clients without permission as Apache Kafka with its authorizer does."""

from uuid import UUID

import pytest

from ottla.client import sync
from ottla.client.testing import cluster
from ottla.protocol.primitives import topic_id_bytes

from .login import secret_in
from .refusals import PASSWORD, REFUSALS, TOPICS, USERS, ask_all, recorded

pytestmark = [pytest.mark.slow, pytest.mark.processes]
OTHERWISE = ("ALTER_SHARE_GROUP_OFFSETS 0 clerk: closed ours",)
"""Apache Kafka changes the offsets of a group that does not exist. Our nodes refuse that before they look at topics."""


@pytest.fixture(scope="module")
def found(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[int] | None]:
    """Return the answers of one of our nodes."""
    secret = secret_in(tmp_path_factory.mktemp("secret"))
    with cluster(kafka=True, secret_file=str(secret), offsets_topic_num_partitions=1) as running:
        with sync.connect(running) as client:
            ids = {name: UUID(bytes=topic_id(client, name)) for name in TOPICS}
            for user in USERS:
                client.admin.add_user(user, PASSWORD)
            client.admin.grant("clerk", "read,write", "topic:open")
            client.admin.grant("clerk", "read", "group:ours")
            client.admin.add_user("admin", PASSWORD, is_super=True)
            client.admin.set_security_mode("on")
        versions = {name.split()[0]: int(name.split()[1]) for name in recorded()}
        return ask_all(running.kafka_servers[0], ids, lambda key: versions.get(key.name))


def topic_id(client: sync.Client, name: str) -> bytes:
    client.admin.create_topic(name, partitions=1)
    [topic] = [each for each in client.admin.list_topics(current=True) if each.name == name]
    return topic_id_bytes(topic.topic_id)


def refusals(responses: dict[str, list[int] | None]) -> dict[str, set[int] | None]:
    """Return the codes for missing permissions. Other errors depend on the existing topics."""
    return {name: None if codes is None else REFUSALS.intersection(codes) for name, codes in responses.items()}


def test_refusals_have_the_codes_of_apache_kafka(found: dict[str, list[int] | None]) -> None:
    ours, theirs = refusals(found), refusals(recorded())
    for name in OTHERWISE:
        assert ours.pop(name) != theirs.pop(name)
    assert {name: (ours[name], codes) for name, codes in theirs.items() if ours[name] != codes} == {}
    assert set().union(*(codes or () for codes in theirs.values())) == REFUSALS
