"""Topics are encoded once for all clients, which get the same content as if each had an answer of its own."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from ottla.broker.api import metadata
from ottla.broker.api.metadata import EncodedTopicCache, describe_topic
from ottla.log.model import BrokerId
from ottla.protocol.frames import decode_response, encode_frame
from ottla.protocol.metadata import MetadataRequest, MetadataResponse
from tests.raft.metadata_cluster import Cluster


def made(topics: int) -> Cluster:
    cluster = Cluster()
    cluster.start(1, 2, 3)
    for number in range(topics):
        cluster.create(1, 2, 3, name=f"t{number}", number=number + 1)
    return cluster


def test_a_client_reads_the_same_as_before() -> None:
    topics = made(3).image.topics.values()
    packed = EncodedTopicCache()
    plain = MetadataResponse("c", 5, BrokerId(1), None, 1, (), tuple(map(describe_topic, topics)))
    shared = msgspec.structs.replace(plain, topics=tuple(map(packed.pack, topics)))
    assert encode_frame(7, shared) == encode_frame(7, plain)
    assert decode_response(encode_frame(7, shared)).message == plain


def test_a_topic_is_encoded_again_only_when_it_has_changed() -> None:
    cluster, packed = made(2), EncodedTopicCache()
    before = {name: packed.pack(topic) for name, topic in cluster.image.topics.items()}
    cluster.register(9)  # another image with the same topics
    assert all(packed.pack(topic) is before[name] for name, topic in cluster.image.topics.items())
    cluster.alter(1, 2)
    changed = cluster.image.topics["t0"]
    assert bytes(packed.pack(changed)) == msgspec.msgpack.encode(describe_topic(changed)) != bytes(before["t0"])
    assert packed.pack(cluster.image.topics["t1"]) is before["t1"]


def test_what_is_kept_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata, "PACKED_BYTES_MAX", 500)
    packed, cluster = EncodedTopicCache(), made(40)
    for _ in range(3):
        for topic in cluster.image.topics.values():
            packed.pack(topic)
            held = sum(len(bytes(kept)) for *_, kept in packed._kept.values())
            assert 0 < held == packed._bytes <= 500
        cluster.alter(1, 2, 3)


async def test_all_topics_are_described_in_several_turns_from_one_image(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata, "PARTITIONS_AT_ONCE", 4)
    manager = SimpleNamespace(image=made(7).image, local=BrokerId(1))
    unused = dict.fromkeys(("topics", "wait_applied", "barrier"))
    api = metadata.MetadataApi(manager=manager, quorum=lambda: (1, 1), auto_create=False, **unused)
    task = asyncio.create_task(api.metadata(MetadataRequest(None)))
    for _ in range(3):
        await asyncio.sleep(0)
        manager.image = made(1).image
    assert not task.done()
    assert [topic.name for topic in (await task).topics] == [f"t{number}" for number in range(7)]
