"""The fast path of OffsetCommit responds and stores exactly as the general code does, or leaves the request to that."""

import asyncio
import random
import sys
from collections import Counter
from collections.abc import Iterator
from typing import Any
from uuid import UUID

import pytest
from msgspec.structs import replace

from ottla.broker.kafka import data_path
from ottla.broker.kafka.apis.small_commit import begin_commit
from ottla.broker.kafka.connection import ResponseWriter
from ottla.broker.kafka.versions import SUPPORTED_VERSIONS, ApiKey
from ottla.broker.replication.replica import Replica
from ottla.broker.security.audit import Audit
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.error_codes import ErrorCode

from ..small_quorum import a_batch
from .both_paths import create, produce
from .damaged_frames import spoilt
from .kio_bytes import frame_of, inner, on_the_wire, read_response, request_class, split_header
from .node import Raw
from .secured_node import connected

VERSIONS = range(5, SUPPORTED_VERSIONS[ApiKey.OFFSET_COMMIT].newest + 1)
Topic = tuple[str, UUID]


class FastPath:
    """Switches the fast path of the nodes in this process, and counts the requests that it handles."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.is_on, self.handled = True, 0
        monkeypatch.setattr(data_path, "begin_commit", self._begin)

    def _begin(self, view: Any, *arguments: Any) -> Any:
        self.api, self._loop = view.api, asyncio.get_running_loop()
        pending = begin_commit(view, *arguments) if self.is_on else None
        self.handled += pending is not None
        return pending

    def on_loop(self, call: Any) -> Any:
        async def run() -> Any:
            return call()

        return asyncio.run_coroutine_threadsafe(run(), self._loop).result()

    def exchange(self, raw: Raw, frame: bytes, *, is_on: bool) -> tuple[bytes | None, dict, int]:
        """Return the response, the offsets that it has stored, and the number of counted requests."""
        self.is_on = is_on
        [shard] = self.on_loop(self.api.groups._coordinator.shards)
        offsets, counts_of = shard.state.offsets._groups, self.api._metrics.counts_of
        self.on_loop(offsets.clear)
        before = sum(counts_of("offset_commit"))
        raw.send(frame)
        response = raw.receive()
        stored = {
            (group, key): replace(value, timestamp_ms=0) for group in offsets for key, value in offsets[group].items()
        }
        assert self.on_loop(lambda: (shard._waiting, shard._awaiting_commit)) == ({}, set())
        return response, stored, sum(counts_of("offset_commit")) - before


def commit(version: int, topics: list[tuple[Topic, list[dict[str, Any]]]], **more: Any) -> Any:
    def build(schema: Any, **fields: Any) -> Any:
        return schema(**{name: value for name, value in fields.items() if name in schema.__dataclass_fields__})

    schema = request_class(ApiKey.OFFSET_COMMIT, version)
    partition, defaults = inner(schema, "topics", "partitions"), {"partition_index": 0, "committed_offset": 1}
    elements = tuple(
        build(
            inner(schema, "topics"),
            name=name,
            topic_id=topic_id,
            partitions=tuple(build(partition, **{**defaults, "committed_metadata": "", **each}) for each in partitions),
        )
        for (name, topic_id), partitions in topics
    )
    return build(
        schema, **{"group_id": "g", "generation_id_or_member_epoch": -1, "member_id": "", **more}, topics=elements
    )


def error_of(raw: Raw, request: Any) -> int:
    return raw.ask(request).topics[0].partitions[0].error_code


def await_coordinator(raw: Raw, topic: Topic, versions: range) -> None:
    """Create and load the offsets topic, and the schemas of these versions."""
    raw.ask(request_class(ApiKey.FIND_COORDINATOR, 1)(key="g", key_type=0))
    for version in (*versions, versions[0]):
        while error_of(raw, commit(version, [(topic, [{}])])):
            pass


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(kafka=True, offsets_topic_num_partitions=1) as running:
        yield running


@pytest.fixture(scope="module")
def topics(servers: LocalCluster) -> list[Topic]:
    return [(name, create(servers, name)) for name in ("t", "u" * 200)]


@pytest.fixture
def raw(servers: LocalCluster) -> Iterator[Raw]:
    with Raw(servers.kafka_servers[0]) as connection:
        yield connection


@pytest.fixture
def path(monkeypatch: pytest.MonkeyPatch, raw: Raw, topics: list[Topic]) -> FastPath:
    path = FastPath(monkeypatch)
    await_coordinator(raw, topics[0], VERSIONS)
    path.handled = 0
    return path


def any_commit(topics: list[Topic], rng: random.Random) -> Any:
    def mostly(fast: list[Any], *rare: Any) -> Any:
        return rng.choice(rare if rng.random() < 0.06 else fast)

    def partition() -> dict[str, Any]:
        return {
            "partition_index": mostly([0, 1, 2], 3, -1),
            "committed_offset": mostly([0, 7, 2**63 - 1], -1),
            "committed_leader_epoch": mostly([-1, 0, 5], -2),
            "committed_metadata": mostly(["", None, "é", "m" * 200], "m" * 4_097),
        }

    named = [
        (mostly(topics, ("unknown", UUID(int=1))), [partition() for _ in range(mostly([1, 1, 2, 4], 0))])
        for _ in range(mostly([1, 1, 2], 0))
    ]
    return commit(
        rng.choice(VERSIONS),
        named,
        group_id=mostly(["g", "ü", ""], "g" * 2_000),
        generation_id_or_member_epoch=rng.choice([-1, -1, -1, -2, 0, 4]),
        member_id=mostly(["", "m"], "m" * 301),
        group_instance_id=mostly([None, "i"], ""),
    )


@pytest.mark.slow
def test_commits_get_the_same_bytes_and_state_on_both_paths(
    seed: int, servers: LocalCluster, topics: list[Topic], path: FastPath
) -> None:
    rng, stored = random.Random(seed + 1), 0
    for number in range(900):
        frame = frame_of(any_commit(topics, rng))
        if number % 3 == 2:
            frame = frame[:14] + spoilt(frame[6:], rng)[8:]  # with a valid header
        with Raw(servers.kafka_servers[0]) as first, Raw(servers.kafka_servers[0]) as second:
            fast = path.exchange(first, frame, is_on=True)
            assert fast == path.exchange(second, frame, is_on=False), frame
        stored += bool(fast[1])
    assert 150 < path.handled < 500
    assert stored > 100


def test_errors_are_counted_on_both_paths(raw: Raw, topics: list[Topic], path: FastPath) -> None:
    stale = commit(9, [(topics[0], [{}, {"partition_index": 1}])], group_id="none", generation_id_or_member_epoch=4)
    errors = path.api._metrics.by_request.errors
    for is_on in (True, False):
        path.is_on, before = is_on, path.on_loop(errors)
        assert error_of(raw, stale) == ErrorCode.GROUP_ID_NOT_FOUND
        assert path.on_loop(errors) - before == {"GROUP_ID_NOT_FOUND": 2}
    assert path.handled == 1


@pytest.mark.interpreted
def test_a_commit_takes_few_calls(raw: Raw, topics: list[Topic], path: FastPath) -> None:
    frame, calls = frame_of(commit(9, [(topics[0], [{}])])), Counter[str]()

    def profile(frame: Any, event: str, _: Any) -> None:
        if "/broker/kafka/" in frame.f_code.co_filename or "/broker/coordinator/" in frame.f_code.co_filename:
            calls[frame.f_code.co_qualname] += event == "call"

    path.on_loop(lambda: sys.setprofile(profile))
    try:
        for _ in range(200):
            raw.send(frame)
            raw.receive()
    finally:
        path.on_loop(lambda: sys.setprofile(None))
    assert (path.handled, calls["KafkaConnection._serve"], calls["decode"]) == (200, 0, 0)
    assert calls.total() < 115 * 200


def noting(events: list[str], name: str, method: Any) -> Any:
    def noted(*arguments: Any, **options: Any) -> Any:
        events.append(name)
        return method(*arguments, **options)

    return noted


@pytest.mark.interpreted
def test_a_request_after_a_commit_waits_for_its_response(
    raw: Raw, topics: list[Topic], path: FastPath, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests = [commit(9, [(topics[0], [{"committed_offset": offset}])]) for offset in (1, 2)]
    requests.insert(1, produce("t", a_batch()))
    events = []
    for owner, name in ((ResponseWriter, "write"), (Replica, "append")):
        monkeypatch.setattr(owner, name, noting(events, name, getattr(owner, name)))
    raw.write(b"".join(on_the_wire(frame_of(each)) for each in requests))
    for each in requests:
        key = ApiKey(each.__api_key__)
        response = read_response(key, each.__version__, split_header(key, each.__version__, raw.receive())[1])
        results = response.responses[0].partition_responses if key is ApiKey.PRODUCE else response.topics[0].partitions
        assert results[0].error_code == 0
    [shard] = path.on_loop(path.api.groups._coordinator.shards)
    assert shard.state.offsets.of("g")["t", 0].offset == 2
    assert events == ["append", "write"] * 3
    assert path.handled >= 1


@pytest.mark.slow
def test_the_fast_path_obeys_logins_permissions_and_quotas(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    path, used, secret = FastPath(monkeypatch), [], tmp_path / "cluster.key"
    monkeypatch.setattr(Audit, "used", lambda self, asking, lack: used.append((asking.principal, *lack)))
    secret.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(kafka=True, secret_file=str(secret), audit_data=True, offsets_topic_num_partitions=1) as servers:
        topic = "t", create(servers, "t")
        with Raw(servers.kafka_servers[0]) as raw:
            await_coordinator(raw, topic, range(9, 10))
        with sync.connect(servers) as client:
            for name in ("both", "topic", "group", "admin"):
                client.admin.add_user(name, "secret", is_super=name == "admin")
            for user, resource in (
                ("both", "topic:t"),
                ("both", "group:g"),
                ("topic", "topic:t"),
                ("group", "group:g"),
            ):
                client.admin.grant(user, "read", resource)
            client.admin.set_security_mode("on")

        def outcome(user: str) -> tuple[int, int, list]:
            path.handled = 0
            used.clear()
            with connected(servers, user) as raw:
                return error_of(raw, commit(9, [(topic, [{}])])), path.handled, used[:]

        error, handled, audited = outcome("both")
        assert (error, handled) == (0, 1)
        assert ("User:both", "read", "topic", "t") in audited
        assert outcome("topic")[:2] == (ErrorCode.GROUP_AUTHORIZATION_FAILED, 0)
        assert outcome("group")[:2] == (ErrorCode.TOPIC_AUTHORIZATION_FAILED, 0)
        with Raw(servers.kafka_servers[0]) as anonymous:
            anonymous.send(frame_of(commit(9, [(topic, [{}])])))
            assert anonymous.receive() is None
        with sync.connect(servers, user="admin", password="secret") as client:
            client.admin.set_quota({"request_percentage": 100}, user="both")
        assert outcome("both") == (0, 1, audited)
