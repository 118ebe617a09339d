"""Every kind of request that waits or streams loses a permission meanwhile, and is refused.

Some kinds wait by themselves, for a minute. The others wait only for a moment, so the test holds them at that point.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from datetime import timedelta
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from uuid import UUID

import aiohttp
import pytest

import ottla.client as ottla
from ottla.broker.api import dispatch, request_table
from ottla.broker.api.backups import BackupApi
from ottla.broker.api.fetch import LongPoll
from ottla.broker.api.groups import GroupsApi
from ottla.broker.api.new_partitions import NewPartitionWaiter
from ottla.broker.api.produce import DelayedProduce
from ottla.broker.api.transaction_verifier import TransactionVerifier
from ottla.broker.http.events import EventStream
from ottla.broker.http.rest.search import _Search
from ottla.broker.kafka.codec.messages import uuid_of
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.keys.key_index import KeyIndex
from ottla.broker.replication.replica import Replica
from ottla.broker.security.reauthorization import Reauthorization
from ottla.broker.share.share_partition_manager import SharePartitionManager
from ottla.client import TransactionAborted, sync
from ottla.client.administration.security_admin import id_of_token
from ottla.client.cluster import worker_authentication
from ottla.client.testing import LocalCluster, cluster
from ottla.connect.workers.rest.access import _Access
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.protocol.backups import HoldForBackupRequest, ReadLogRequest, ReadMetadataRequest
from ottla.protocol.classic_groups import JoinGroupRequest, JoinProtocol, SyncGroupRequest
from ottla.protocol.committed_offsets import OffsetFetchRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchRequest
from ottla.protocol.jobs import OpenQueueRequest, TakeJobsRequest
from ottla.protocol.keys import KeyLookup, ReadKeysRequest
from ottla.streams import App
from ottla.streams.queries.events import _Reader
from ottla.streams.queries.service import QueryService
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.broker.kafka.node import Raw
from tests.streams.queries.serving import working

from .worker_port import worker

MINUTE = timedelta(minutes=1)
TOPIC, GROUP = "TOPIC_AUTHORIZATION_FAILED", "GROUP_AUTHORIZATION_FAILED"
CLUSTER, TRANSACTION = "CLUSTER_AUTHORIZATION_FAILED", "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"
numbers = count()


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    file = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text("0123456789abcdef0123456789abcdef\n")
    with cluster(kafka=True, secret_file=str(file), offsets_topic_num_partitions=1) as running:
        with sync.connect(running) as client:
            client.admin.add_user("admin", "long secret", is_super=True)
            client.admin.add_user("a", "long secret")
            client.admin.set_security_mode("on")
        yield running


class Scene:
    """The user ``a``, who may do everything with the topic, the group and the transactional id called ``name``."""

    def __init__(self, servers: LocalCluster, patch: pytest.MonkeyPatch, admin: Any, user: Any) -> None:
        self.servers, self.patch, self.admin, self.user = servers, patch, admin, user
        self.name = f"n{next(numbers)}"
        self.topic_id: Any = None
        self.token = ""
        self.opened = AsyncExitStack()
        self.waits, self.released = threading.Event(), threading.Event()

    def waits_in(self, owner: Any, method: str, kind: type = object) -> None:
        """Note that the request waits when the node calls this method, with a first argument of this kind."""
        original = getattr(owner, method)

        def noted(this: Any, *arguments: Any, **more: Any) -> Any:
            if not arguments or isinstance(arguments[0], kind):
                self.waits.set()
            return original(this, *arguments, **more)

        self.patch.setattr(owner, method, noted)

    def waits_in_long_poll(self) -> None:
        begin = LongPoll.begin

        def noted(poll: LongPoll, *arguments: object) -> None:
            begin(poll, *arguments)
            if not poll.is_done:
                self.waits.set()

        self.patch.setattr(LongPoll, "begin", noted)

    def hold_acknowledgements(self) -> None:
        """Let an appended batch wait until the permission is revoked."""
        original = DelayedProduce.committed

        def held(pending: DelayedProduce, replica: Replica) -> None:
            if replica.name.topic != self.name:
                original(pending, replica)
                return
            self.waits.set()
            released = asyncio.get_running_loop().run_in_executor(None, self.released.wait)
            released.add_done_callback(lambda _: original(pending, replica))

        self.patch.setattr(DelayedProduce, "committed", held)

    def hold(self, owner: Any, method: str) -> None:
        """Let the node wait before this method until the permission is revoked."""
        original = getattr(owner, method)

        async def held(*arguments: Any, **more: Any) -> Any:
            self.waits.set()
            await asyncio.to_thread(self.released.wait)
            return await original(*arguments, **more)

        self.patch.setattr(owner, method, held)

    async def sdk(self, request: Any, client: Any = None) -> Any:
        connection = await (client or self.user).cluster.connection(1, "main")
        return (await connection.request(request, timeout_s=50)).message

    async def kafka(self, *requests: Any) -> Any:
        """Send requests on one connection, and return the last response."""

        def ask() -> Any:
            with Raw(self.servers.kafka_servers[0]) as raw:
                raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN"))
                raw.ask(request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=b"\0a\0long secret"))
                return [raw.ask(each() if callable(each) else each) for each in requests][-1]

        return await asyncio.to_thread(ask)

    async def http(self, method: str, path: str, **more: Any) -> str:
        headers = {"authorization": f"Bearer {self.token}", **more.pop("headers", {})}
        url = path if path.startswith("http") else f"http://{self.servers.servers[0]}{path}"
        async with (
            aiohttp.ClientSession() as session,
            session.request(method, url, headers=headers, **more) as response,
        ):
            return (await response.text()).replace("-", "_")

    async def write(self) -> None:
        async with self.admin.producer() as producer:
            await producer.send(self.name, b"confidential")

    async def open_queue(self) -> None:
        await self.admin.admin.list_groups()
        async with self.admin.queue(self.name, group=self.name):
            assert not (await self.sdk(OpenQueueRequest(self.name, (self.name,)))).error

    def join(self, member: str = "") -> JoinGroupRequest:
        protocols = (JoinProtocol("p", b""),)
        return JoinGroupRequest(self.name, 60_000, 60_000, member, None, "test", protocols, needs_member_id=False)

    async def first_member(self) -> str:
        """Let the admin lead the group, which then waits for it in each rebalance."""
        with suppress(ottla.OttlaError):
            await self.admin.admin.describe_group(self.name)  # finds the coordinator
        while (joined := await self.sdk(self.join(), self.admin)).error:
            await asyncio.sleep(0.05)  # the coordinator loads
        await self.sdk(SyncGroupRequest(self.name, joined.generation_id, joined.member_id), self.admin)
        return str(joined.member_id)

    async def second_member(self) -> Any:
        """Let ``a`` join. Its assignment does not come."""
        leader = await self.first_member()
        self.waits_in(GroupsApi, "handle", JoinGroupRequest)
        joining = asyncio.create_task(self.sdk(self.join()))
        await asyncio.to_thread(self.waits.wait, 30)
        await self.sdk(self.join(leader), self.admin)
        joined = await joining
        self.patch.undo()
        self.waits.clear()
        return joined


@asynccontextmanager
async def scene_of(servers: LocalCluster, patch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    async with (
        ottla.connect(servers, user="admin", password="long secret") as admin,
        ottla.connect(servers, user="a", password="long secret") as user,
    ):
        scene = Scene(servers, patch, admin, user)
        await admin.admin.create_topic(scene.name, partitions=1)
        scene.topic_id = (await admin.cluster.topic(scene.name)).topic_id
        await admin.admin.grant("a", "read,write", f"topic:{scene.name}")
        await admin.admin.grant("a", "read", f"group:{scene.name}")
        await admin.admin.grant("a", "write", f"transactional-id:{scene.name}")
        await admin.admin.grant("a", "cluster-action", "cluster")
        scene.token = await admin.admin.add_token("a", expires_s=600)
        try:
            async with scene.opened:
                yield scene
        finally:
            scene.released.set()
            await admin.admin.revoke("a")


Start = Callable[[], Awaitable[str]]
"""Sends the request, and returns a text with the name of its error."""


def kafka_error(code: int) -> str:
    return ErrorCode(code).name


# --- the SDK ---------------------------------------------------------------------------------------------------------


def sdk_error(scene: Scene, request: Any) -> Start:
    async def start() -> str:
        response = await scene.sdk(request)
        return str((response.partitions[0] if isinstance(request, FetchRequest) else response).error.name)

    return start


async def sdk_fetch(scene: Scene) -> Start:
    scene.waits_in_long_poll()
    partition = FetchPartition(scene.topic_id, 0, fetch_offset=0, max_bytes=1 << 20)
    return sdk_error(scene, FetchRequest(max_wait_ms=60_000, min_bytes=1, max_bytes=1 << 20, partitions=(partition,)))


async def sdk_jobs(scene: Scene) -> Start:
    await scene.open_queue()
    scene.waits_in(SharePartitionManager, "_wait")
    return sdk_error(scene, TakeJobsRequest(scene.name, scene.topic_id, (0,), 1, 1 << 20, 60_000))


async def sdk_join(scene: Scene) -> Start:
    await scene.first_member()
    scene.waits_in(GroupsApi, "handle", JoinGroupRequest)
    return sdk_error(scene, scene.join())


async def sdk_sync(scene: Scene) -> Start:
    joined = await scene.second_member()
    scene.waits_in(GroupsApi, "handle", SyncGroupRequest)
    return sdk_error(scene, SyncGroupRequest(scene.name, joined.generation_id, joined.member_id))


async def sdk_committed_offsets(scene: Scene) -> Start:
    scene.hold(GroupsApi, "handle")
    return sdk_error(scene, OffsetFetchRequest(scene.name, None))


async def sdk_transactional_produce(scene: Scene) -> Start:
    scene.hold(TransactionVerifier, "_admit")

    async def start() -> str:
        with pytest.raises(TransactionAborted) as raised:
            async with scene.user.transaction(scene.name) as transaction:
                await transaction.send(scene.name, b"late")
        async with scene.admin.consumer(scene.name, start="earliest", isolation="read_uncommitted") as consumer:
            assert [record async for record in consumer.read_to_end()] == []
        return str(raised.value.__cause__.code).replace("-", "_")

    return start


def backup(request: Callable[[Scene], Any]) -> Callable[[Scene], Awaitable[Start]]:
    async def prepare(scene: Scene) -> Start:
        scene.hold(BackupApi, "handle")
        return sdk_error(scene, request(scene))

    return prepare


# --- Kafka's protocol ------------------------------------------------------------------------------------------------


def kafka(scene: Scene, request: Any, error: Callable[[Any], int] = lambda response: response.error_code) -> Start:
    async def start() -> str:
        return kafka_error(error(await scene.kafka(request)))

    return start


async def kafka_fetch(scene: Scene) -> Start:
    scene.waits_in_long_poll()
    schema = request_class(ApiKey.FETCH, 11)
    partition = inner(schema, "topics", "partitions")(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)
    topics = (inner(schema, "topics")(topic=scene.name, partitions=(partition,)),)
    request = schema(max_wait=MINUTE, min_bytes=1, topics=topics, forgotten_topics_data=())
    return kafka(scene, request, lambda response: response.responses[0].partitions[0].error_code)


def share_fetch(scene: Scene, epoch: int, wait: timedelta) -> Any:
    """Return a ShareFetch. Only the first one of a session names the partition."""
    schema = request_class(ApiKey.SHARE_FETCH, 1)
    partition = inner(schema, "topics", "partitions")(partition_index=0, acknowledgement_batches=())
    topic_id: UUID | None = uuid_of(scene.topic_id)
    return schema(
        group_id=scene.name,
        member_id="m",
        share_session_epoch=epoch,
        max_wait=wait,
        min_bytes=1,
        max_bytes=1 << 20,
        max_records=1,
        batch_size=1,
        topics=() if epoch else (inner(schema, "topics")(topic_id=topic_id, partitions=(partition,)),),
        forgotten_topics_data=(),
    )


def share_error(response: Any) -> str:
    assert not any(partition.records for topic in response.responses for partition in topic.partitions)
    return kafka_error(response.error_code or response.responses[0].partitions[0].error_code)


async def kafka_share_fetch(scene: Scene) -> Start:
    await scene.open_queue()
    scene.waits_in(SharePartitionManager, "_wait")

    async def start() -> str:
        return share_error(await scene.kafka(share_fetch(scene, 0, timedelta(0)), share_fetch(scene, 1, MINUTE)))

    return start


async def kafka_share_session(scene: Scene) -> Start:
    """Revoke between two requests of a session."""
    await scene.open_queue()

    def later() -> Any:
        scene.waits.set()
        scene.released.wait()
        return share_fetch(scene, 1, MINUTE)

    async def start() -> str:
        return share_error(await scene.kafka(share_fetch(scene, 0, timedelta(0)), later))

    return start


async def kafka_join(scene: Scene) -> Start:
    await scene.first_member()
    scene.waits_in(GroupsApi, "handle", JoinGroupRequest)
    schema = request_class(ApiKey.JOIN_GROUP, 3)
    protocols = (inner(schema, "protocols")(name="p", metadata=b""),)
    times = {"session_timeout": MINUTE, "rebalance_timeout": MINUTE}
    return kafka(scene, schema(group_id=scene.name, member_id="", protocol_type="test", protocols=protocols, **times))


async def kafka_sync(scene: Scene) -> Start:
    joined = await scene.second_member()
    scene.waits_in(GroupsApi, "handle", SyncGroupRequest)
    member = {"generation_id": joined.generation_id, "member_id": joined.member_id}
    return kafka(scene, request_class(ApiKey.SYNC_GROUP, 3)(group_id=scene.name, assignments=(), **member))


async def kafka_committed_offsets(scene: Scene) -> Start:
    await scene.first_member()
    scene.hold(GroupsApi, "handle")
    return kafka(scene, request_class(ApiKey.OFFSET_FETCH, 5)(group_id=scene.name, topics=None))


async def kafka_list_offsets(scene: Scene) -> Start:
    await scene.admin.admin.revoke("a", "write", f"topic:{scene.name}")  # it would allow describe
    scene.hold(request_table, "list_offsets_when_open")
    schema = request_class(ApiKey.LIST_OFFSETS, 2)
    partition = inner(schema, "topics", "partitions")(partition_index=0, timestamp=-1)
    topics = (inner(schema, "topics")(name=scene.name, partitions=(partition,)),)
    request = schema(replica_id=-1, isolation_level=0, topics=topics)
    return kafka(scene, request, lambda response: response.topics[0].partitions[0].error_code)


def produce(scene: Scene, partition: int) -> Start:
    schema, builder = request_class(ApiKey.PRODUCE, 7), BatchBuilder()
    builder.append(None, b"late", timestamp_ms=1)
    data = inner(schema, "topic_data", "partition_data")(index=partition, records=bytes(builder.build()))
    topics = (inner(schema, "topic_data")(name=scene.name, partition_data=(data,)),)
    request = schema(transactional_id=None, acks=-1, timeout=MINUTE, topic_data=topics)
    return kafka(scene, request, lambda response: response.responses[0].partition_responses[0].error_code)


async def kafka_produce_to_a_new_partition(scene: Scene) -> Start:
    scene.hold(NewPartitionWaiter, "wait")

    async def start() -> str:
        producing = asyncio.ensure_future(produce(scene, 1)())
        await asyncio.to_thread(scene.waits.wait, 30)
        await scene.admin.admin.grow_topic(scene.name, 2)
        error = await producing
        assert (await scene.admin.admin.describe_topic(scene.name)).partitions[1].end_offset == 0
        return error

    return start


# --- HTTP ------------------------------------------------------------------------------------------------------------


async def http_lease(scene: Scene) -> Start:
    await scene.open_queue()
    scene.waits_in(SharePartitionManager, "_wait")
    return lambda: scene.http("POST", f"/v1/queues/{scene.name}/groups/{scene.name}/leases", json={"wait_s": 60})


def events(scene: Scene) -> Start:
    return lambda: scene.http("GET", f"/v1/topics/{scene.name}/records", headers={"accept": "text/event-stream"})


async def http_events(scene: Scene) -> Start:
    scene.waits_in_long_poll()
    return events(scene)


async def http_events_that_were_read_ahead(scene: Scene) -> Start:
    await scene.write()
    scene.hold(EventStream, "_send")
    return events(scene)


async def http_events_of_a_key(scene: Scene) -> Start:
    await scene.admin.admin.alter_topic_config(scene.name, {"key.index": "true"})
    scene.waits_in(KeyIndex, "watching")
    return lambda: scene.http("GET", f"/v1/topics/{scene.name}/keys/k/history", headers={"accept": "text/event-stream"})


async def sdk_key_changes(scene: Scene) -> Start:
    await scene.admin.admin.alter_topic_config(scene.name, {"key.index": "true"})
    scene.waits_in(KeyIndex, "watching")
    return sdk_error(scene, ReadKeysRequest(scene.topic_id, (KeyLookup(0, None, 0),), 30_000))


async def http_read(scene: Scene) -> Start:
    await scene.write()
    scene.hold(dispatch, "fetch")
    return lambda: scene.http("GET", f"/v1/topics/{scene.name}/records")


async def http_search(scene: Scene) -> Start:
    await scene.write()
    original = _Search.scan_older

    async def held(self: _Search) -> None:
        await original(self)
        scene.waits.set()
        await asyncio.to_thread(scene.released.wait)

    scene.patch.setattr(_Search, "scan_older", held)
    return lambda: scene.http("GET", f"/v1/topics/{scene.name}/search?find=conf")


# --- the ports of workers -------------------------------------------------------------------------------------------


async def application(scene: Scene) -> str:
    """Run an application with the group's name, and return the URL of its store."""
    directory = Path(scene.opened.enter_context(TemporaryDirectory()))
    (directory / "token").write_text(await scene.admin.admin.add_token("admin", expires_s=600))
    scene.patch.setenv("OTTLA_TOKEN_FILE", str(directory / "token"))
    app = App(scene.name)
    app.stream(scene.name, key=str).count("counts")
    return await scene.opened.enter_async_context(working(app, scene.servers, directory)) + "/v1/stores/counts"


async def streams_query(scene: Scene) -> Start:
    """A query waits while the stores are loaded, or move to another worker."""
    url = await application(scene)

    async def wait(*arguments: Any) -> None:
        scene.waits.set()
        await asyncio.Event().wait()

    scene.patch.setattr(QueryService, "entries", wait)
    return lambda: scene.http("GET", url)


async def streams_events(scene: Scene) -> Start:
    url = await application(scene)
    scene.waits_in(_Reader, "next_block")

    async def start() -> str:
        with pytest.raises(aiohttp.ClientPayloadError):
            await scene.http("GET", url, headers={"accept": "text/event-stream"})
        return await scene.http("GET", url, headers={"accept": "text/event-stream"})  # as a browser does

    return start


async def connector_with_a_slow_body(scene: Scene) -> Start:
    await scene.admin.admin.grant("a", "alter", "cluster")
    scene.patch.setattr(worker_authentication, "REMEMBERED_S", 0.0)
    url = await scene.opened.enter_async_context(
        worker(worker_authentication.HttpAuthenticator(scene.admin.cluster), None)
    )
    authorize = _Access.authorize

    async def noted(*arguments: Any) -> None:
        await authorize(*arguments)  # all of its checks, so that the revocation cannot fall between two of them
        scene.waits.set()

    async def body() -> AsyncIterator[bytes]:
        yield b"{"
        await asyncio.to_thread(scene.released.wait)
        yield b"}"

    scene.patch.setattr(_Access, "authorize", noted)
    return lambda: scene.http("PUT", url, data=body())


# --- the table -------------------------------------------------------------------------------------------------------


class Kind(NamedTuple):
    prepare: Callable[[Scene], Awaitable[Start]]
    operation: str
    resource: str
    error: str


READ_TOPIC, READ_GROUP = ("read", "topic", TOPIC), ("read", "group", GROUP)
BACKUP = ("cluster-action", "cluster", CLUSTER)
KINDS = {
    "SDK fetch": Kind(sdk_fetch, *READ_TOPIC),
    "SDK jobs, topic": Kind(sdk_jobs, *READ_TOPIC),
    "SDK jobs, group": Kind(sdk_jobs, *READ_GROUP),
    "SDK join": Kind(sdk_join, *READ_GROUP),
    "SDK sync": Kind(sdk_sync, *READ_GROUP),
    "SDK committed offsets": Kind(sdk_committed_offsets, *READ_GROUP),
    "SDK produce in a transaction, topic": Kind(sdk_transactional_produce, "write", "topic", TOPIC),
    "SDK produce in a transaction, id": Kind(sdk_transactional_produce, "write", "transactional-id", TRANSACTION),
    "backup of a log": Kind(backup(lambda scene: ReadLogRequest(scene.topic_id, 0, 0, 1, 1 << 20)), *BACKUP),
    "backup of the metadata": Kind(backup(lambda scene: ReadMetadataRequest()), *BACKUP),
    "hold for a backup": Kind(backup(lambda scene: HoldForBackupRequest(1)), *BACKUP),
    "Kafka Fetch": Kind(kafka_fetch, *READ_TOPIC),
    "Kafka ShareFetch, topic": Kind(kafka_share_fetch, *READ_TOPIC),
    "Kafka ShareFetch, group": Kind(kafka_share_fetch, *READ_GROUP),
    "Kafka share session": Kind(kafka_share_session, *READ_TOPIC),
    "Kafka JoinGroup": Kind(kafka_join, *READ_GROUP),
    "Kafka SyncGroup": Kind(kafka_sync, *READ_GROUP),
    "Kafka OffsetFetch": Kind(kafka_committed_offsets, *READ_GROUP),
    "Kafka ListOffsets": Kind(kafka_list_offsets, *READ_TOPIC),
    "Kafka Produce to a new partition": Kind(kafka_produce_to_a_new_partition, "write", "topic", TOPIC),
    "HTTP lease, topic": Kind(http_lease, *READ_TOPIC),
    "HTTP lease, group": Kind(http_lease, *READ_GROUP),
    "HTTP events": Kind(http_events, *READ_TOPIC),
    "HTTP events that were read ahead": Kind(http_events_that_were_read_ahead, *READ_TOPIC),
    "HTTP events of a key": Kind(http_events_of_a_key, *READ_TOPIC),
    "SDK changes of keys": Kind(sdk_key_changes, *READ_TOPIC),
    "HTTP read": Kind(http_read, *READ_TOPIC),
    "HTTP search": Kind(http_search, *READ_TOPIC),
    "query of a streams application": Kind(streams_query, "read", "group", GROUP),
    "events of a streams application": Kind(streams_events, "read", "group", GROUP),
    "a connector's slow body": Kind(connector_with_a_slow_body, "alter", "cluster", "may not write topic:connect"),
}


async def outcome_after(scene: Scene, start: Start, change: Callable[[], Awaitable[object]]) -> str:
    outcome = asyncio.ensure_future(start())
    assert await asyncio.to_thread(scene.waits.wait, 30)
    assert not outcome.done()
    await change()
    scene.released.set()
    async with asyncio.timeout(25):  # shorter than the request would wait
        return await outcome


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
@pytest.mark.interpreted
async def test_a_request_is_refused_when_it_loses_its_permission(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch, kind: Kind
) -> None:
    async with scene_of(servers, monkeypatch) as scene:
        resource = "cluster" if kind.resource == "cluster" else f"{kind.resource}:{scene.name}"
        start = await kind.prepare(scene)
        outcome = await outcome_after(scene, start, lambda: scene.admin.admin.revoke("a", kind.operation, resource))
        assert kind.error in outcome
        assert "confidential" not in outcome


@pytest.mark.parametrize("prepare", [http_lease, http_events])
@pytest.mark.interpreted
async def test_a_new_entry_for_the_callers_address_counts(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch, prepare: Any
) -> None:
    async with scene_of(servers, monkeypatch) as scene:

        async def deny() -> None:
            await scene.admin.admin.grant("a", "read", f"topic:{scene.name}", host="127.0.0.1", deny=True)

        assert TOPIC in await outcome_after(scene, await prepare(scene), deny)


@pytest.mark.parametrize("prepare", [http_events, http_events_of_a_key])
@pytest.mark.interpreted
async def test_a_stream_whose_token_is_removed_ends_with_an_error_event(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch, prepare: Any
) -> None:
    async with scene_of(servers, monkeypatch) as scene:
        remove = lambda: scene.admin.admin.remove_token(id_of_token(scene.token))  # noqa: E731
        outcome = await outcome_after(scene, await prepare(scene), remove)
        assert 'event: error\ndata: {"code":"OTTLA_AUTHENTICATION_FAILED"' in outcome


async def test_a_change_of_other_permissions_ends_no_request(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with scene_of(servers, monkeypatch) as scene:

        async def change() -> None:
            await scene.admin.admin.revoke("a", "write", f"topic:{scene.name}")
            await scene.write()

        assert "confidential" in await outcome_after(scene, await http_lease(scene), change)


@pytest.mark.interpreted
async def test_a_batch_that_is_appended_gets_its_real_result(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It waits for its replicas. An authorization error would claim that it is not stored."""
    async with scene_of(servers, monkeypatch) as scene:
        scene.hold_acknowledgements()
        revoke = lambda: scene.admin.admin.revoke("a", "write", f"topic:{scene.name}")  # noqa: E731
        assert await outcome_after(scene, produce(scene, 0), revoke) == "NONE"
        assert await produce(scene, 0)() == TOPIC
        assert (await scene.admin.admin.describe_topic(scene.name)).partitions[0].end_offset == 1


async def test_a_cancellation_by_the_owner_is_not_mistaken_for_a_refusal() -> None:
    in_flight = Reauthorization()

    def refuse() -> None:
        raise PermissionError

    async def wait() -> None:
        with in_flight.while_authorized(refuse):
            await asyncio.Event().wait()

    refused, cancelled = asyncio.create_task(wait()), asyncio.create_task(wait())
    await asyncio.sleep(0)
    in_flight.security_changed()
    cancelled.cancel()
    await asyncio.wait([refused, cancelled])
    assert (type(refused.exception()), refused.cancelling()) == (PermissionError, 0)
    assert cancelled.cancelled()
    assert len(in_flight) == 0
