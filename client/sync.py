"""The blocking SDK, for programs without asyncio. It has the same names, arguments, results and errors.

    import ottla.client.sync as ottla

    with ottla.connect("127.0.0.1:7080") as client:
        with client.producer() as producer:
            producer.send("orders", b"...", key=b"1")
        with client.consumer("orders", group="billing") as consumer:
            for record in consumer: ...

A client runs the asyncio SDK in a background thread. Heartbeats are sent there, too, so a consumer whose handler blocks
stays in its group. A consumer's callbacks run in another thread, one after the other, and may use the SDK. Threads may
share all objects, but only one thread at a time may read from a consumer. Ctrl-C ends any call. A call that waits,
made from an ``async def``, raises OTTLA-BLOCKING-IN-LOOP.

A client and its producers may be at module level. In a forked process they connect anew, without the parent's buffered
records. At the program's exit, producers flush for up to 5 s.
"""

import weakref
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime, tzinfo
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace, TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, overload

from ottla.common.clock import Clock
from ottla.common.durations import Duration
from ottla.common.randomness import RandomSource

from . import client as _client
from .blocking.consumer import Consumer, GroupConsumer
from .blocking.producer import Producer, Transaction
from .blocking.threads import CallbackThread, LoopThread, blocking
from .blocking.wrapper import BlockingWrapper
from .client import KeyKind, ValueKind
from .cluster.connect_options import DEFAULT_SERVERS
from .cluster.late_imports import LateAttribute, late_import
from .cluster.login import TokenFunction
from .cluster.option_names import only_known_arguments
from .consume.arguments import chosen_functions
from .consume.reader import Decode, OnConsume, OnError
from .consume.starts import Start
from .metrics import ClientMetrics
from .produce.encoding import OnSend
from .records import K, V
from .runtime.native_threads import SteadyClock
from .tables import require_arrow

if TYPE_CHECKING:
    from . import (
        NEW,
        AclDecision,
        AclEntry,
        AuthenticationFailed,
        Avro,
        BadInterceptor,
        BufferFull,
        CallbackFailed,
        ClusterDescription,
        Codec,
        CommitFailed,
        CommitUnknown,
        ConfigError,
        Conflict,
        ConnectFailed,
        ConnectionLost,
        ConsumerBusy,
        ConsumerOptions,
        ConsumerRecord,
        CorruptBatchError,
        DeliveryFailed,
        DeliveryTimeout,
        Digits,
        ErrorCode,
        Fenced,
        Figure,
        GroupDescription,
        GroupList,
        GroupMember,
        GroupOptions,
        GroupPartition,
        Json,
        ListedGroup,
        LockLost,
        LogTruncated,
        NodeDescription,
        NotAssigned,
        NotAuthorized,
        NotEnoughReplicas,
        OffsetChange,
        OffsetsUndo,
        OttlaError,
        Outbox,
        OutgoingRecord,
        PartitionDescription,
        ProducerOptions,
        Progress,
        ProgressList,
        Protobuf,
        Reason,
        RecordColumns,
        RecordMetadata,
        RecordTooLarge,
        Reject,
        RequestFailed,
        Retry,
        SchemaIncompatible,
        SchemaInvalid,
        SchemaNotFound,
        TombstonesMissed,
        TopicDescription,
        TopicExists,
        TopicNotFound,
        TransactionAborted,
        UndecodableRecord,
        UnencodableRecord,
        UserDescription,
        murmur2,
        partition_for_key,
    )
    from .blocking.admin import Admin
    from .blocking.queue import Job, Queue, Schedule
    from .blocking.table import Table as Table
    from .tables.scan import TableBound

PatternConsumer = GroupConsumer
"""A blocking consumer of a pattern has the class of one in a group."""
CALLBACKS = ("on_assigned", "on_revoked", "on_lost")
_LATE_MODULES = {"Admin": "admin", "Job": "queue", "Queue": "queue", "Schedule": "queue"}
"""The modules of the blocking classes that are imported at their first use."""


@only_known_arguments
def connect(
    servers: str | Iterable[str] = DEFAULT_SERVERS,
    *,
    user: str | None = None,
    password: str | None = None,
    token: str | TokenFunction | None = None,
    ca: str | Path | None = None,
    cert: str | Path | None = None,
    key: str | Path | None = None,
    clock: Clock | None = None,
    random_source: RandomSource | None = None,
) -> "Client":
    """Create a blocking client for a cluster. The arguments are those of ``ottla.client.connect``.

    Raises ConfigError.

    Example:

        with ottla.connect("127.0.0.1:7080") as client:
            client.admin.create_topic("invoices", partitions=3)
    """
    inner = _client.connect(
        servers,
        user=user,
        password=password,
        token=token,
        ca=ca,
        cert=cert,
        key=key,
        clock=clock or SteadyClock(),
        random_source=random_source,
    )
    return Client(inner)


class Client(BlockingWrapper):
    """The blocking version of ``ottla.client.Client``."""

    def __init__(self, inner: _client.Client) -> None:
        super().__init__(inner, LoopThread())
        self._workers: weakref.WeakSet[CallbackThread] = weakref.WeakSet()
        self._producers: weakref.WeakKeyDictionary[Producer[Any, Any], Callable[[_client.Client], object]]
        self._producers = weakref.WeakKeyDictionary()  # with the function that creates each in an asyncio client

    @LateAttribute
    def admin(self) -> "Admin":
        """The admin client."""
        from .blocking.admin import Admin

        return Admin(self._inner.admin, self._background)

    def _after_fork(self) -> None:
        """In a forked child, replace the asyncio client and producers, so no connections or records are inherited."""
        if self._inner._another is None:
            return
        self._move_to(self._inner._another(), LoopThread())
        if "admin" in vars(self):
            self.admin._move_to(self._inner.admin, self._background)
        self._workers = weakref.WeakSet()
        for producer, create in self._producers.items():
            if not producer.closed:
                producer._move_to(create(self._inner), self._background)

    def __enter__(self) -> Self:
        try:
            return super().__enter__()
        except BaseException:
            self._background.stop()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close(lambda: self._inner.__aexit__(kind, error, trace))

    def producer(
        self,
        *,
        key: KeyKind[K] = bytes,  # type: ignore[assignment]
        value: ValueKind[V] = bytes,  # type: ignore[assignment]
        interceptors: Iterable[OnSend] = (),
        **options: Any,
    ) -> Producer[K, V]:
        """Create a producer, as ``ottla.client.Client.producer`` does. Raises ConfigError.

        Example:

            with client.producer(key=str, value=dict) as producer:
                producer.send("payments", {"cents": 350}, key="ann")
        """
        chain = chosen_functions("interceptors", interceptors)

        def create(client: _client.Client) -> Any:
            return client.producer(key=key, value=value, interceptors=chain, **options)

        def wrap() -> Producer[K, V]:
            producer: Producer[K, V] = Producer(create(self._inner), self._background, self)
            self._producers[producer] = create
            return producer

        return self._background.call_without_starting(wrap)

    def transaction(
        self,
        transactional_id: str,
        *,
        consumer: GroupConsumer[Any, Any] | None = None,
        timeout_s: Duration = 60,
        key: KeyKind[K] = bytes,  # type: ignore[assignment]
        value: ValueKind[V] = bytes,  # type: ignore[assignment]
        interceptors: Iterable[OnSend] = (),
        **options: Any,
    ) -> Transaction[K, V]:
        """Create a transaction, as ``ottla.client.Client.transaction`` does. Raises ConfigError.

        Example:

            with client.transaction("checkout-1", value=str) as transaction:
                transaction.send("orders", "tea")
                transaction.send("parcels", "tea for ann")
        """
        make = self._inner.transaction
        inner = consumer._inner if isinstance(consumer, GroupConsumer) else consumer
        chosen = {"consumer": inner, "timeout_s": timeout_s, "key": key, "value": value, "interceptors": interceptors}
        return self._background.call(lambda: Transaction(make(transactional_id, **chosen, **options), self._background))

    @overload
    def consumer(
        self,
        topic: str | Iterable[str],
        *,
        group: str,
        start: Start = ...,
        key: KeyKind[K] = ...,
        value: ValueKind[V] = ...,
        on_error: OnError = ...,
        interceptors: Iterable[OnConsume] = ...,
        **options: Any,
    ) -> GroupConsumer[K, V]: ...

    @overload
    def consumer(
        self,
        *,
        pattern: str,
        group: str | None = ...,
        start: Start = ...,
        key: KeyKind[K] = ...,
        value: ValueKind[V] = ...,
        on_error: OnError = ...,
        interceptors: Iterable[OnConsume] = ...,
        **options: Any,
    ) -> GroupConsumer[K, V]: ...

    @overload
    def consumer(
        self,
        topic: str,
        *,
        group: None = ...,
        start: Start = ...,
        partitions: Iterable[int] | None = ...,
        key: KeyKind[K] = ...,
        value: ValueKind[V] = ...,
        on_error: OnError = ...,
        interceptors: Iterable[OnConsume] = ...,
        **options: Any,
    ) -> Consumer[K, V]: ...

    def consumer(
        self,
        topic: str | Iterable[str] | None = None,
        *,
        pattern: str | None = None,
        group: str | None = None,
        start: Start = "earliest",
        partitions: Iterable[int] | None = None,
        key: KeyKind[K] = bytes,  # type: ignore[assignment]
        value: ValueKind[V] = bytes,  # type: ignore[assignment]
        on_error: OnError = "raise",
        interceptors: Iterable[OnConsume] = (),
        **options: Any,
    ) -> Consumer[K, V] | GroupConsumer[K, V]:
        """Create a consumer, as ``ottla.client.Client.consumer`` does. Raises ConfigError.

        Example:

            with client.consumer("orders", group="billing", value=str) as consumer:
                record = consumer.poll(timeout_s=10)
                consumer.commit()  # after the work
        """
        chosen = {"partitions": partitions, "key": key, "value": value, "on_error": on_error}
        worker = CallbackThread()
        for name in CALLBACKS:
            if callable(options.get(name)):
                options[name] = worker.wrapped(options[name])
        if isinstance(assignors := options.get("assignors"), tuple | list):
            options["assignors"] = tuple(_in_worker(assignor, worker) for assignor in assignors)

        def make() -> tuple[Any, Decode | None]:
            self._workers.add(worker)
            created = self._inner.consumer(
                topic, pattern=pattern, group=group, start=start, interceptors=interceptors, **chosen, **options
            )
            return created, created.decode_elsewhere()

        inner, decode = self._background.call(make)
        if group is None and pattern is None:
            return Consumer(inner, self._background, worker, decode)
        return GroupConsumer(inner, self._background, worker, decode)

    get = blocking(_client.Client.get)
    history = blocking(_client.Client.history)

    def queue(
        self,
        topic: str | Iterable[str],
        *,
        group: str,
        start: Start | None = None,
        key: KeyKind[K] = bytes,  # type: ignore[assignment]
        value: ValueKind[V] = bytes,  # type: ignore[assignment]
    ) -> "Queue[K, V]":
        """Create a worker of a queue, as ``ottla.client.Client.queue`` does. Raises ConfigError.

        Example:

            with client.queue("orders", group="packers") as queue:
                job = queue.take()
                print(job.value)
                job.ack()
        """
        with late_import:
            from .blocking.queue import Queue

        make = self._inner.queue
        return self._background.call(
            lambda: Queue(make(topic, group=group, start=start, key=key, value=value), self._background)
        )

    def schedule(
        self,
        name: str,
        topic: str,
        job: V | Callable[[datetime], V],
        *,
        every: Duration | None = None,
        cron: str | None = None,
        timezone: str | tzinfo | None = None,
        catch_up: Duration,
        key: str | bytes | None = None,
        value: ValueKind[V] = bytes,  # type: ignore[assignment]
    ) -> "Schedule":
        """Create a schedule, as ``ottla.client.Client.schedule`` does. Raises ConfigError.

        Example:

            with client.schedule("nightly", "reports", b"sales", cron="0 3 * * *", catch_up="7d"):
                pass  # run the workers here
        """
        with late_import:
            from .blocking.queue import Schedule

        make = self._inner.schedule
        chosen = {"every": every, "cron": cron, "timezone": timezone, "catch_up": catch_up, "key": key, "value": value}
        return self._background.call(lambda: Schedule(make(name, topic, job, **chosen), self._background))

    def table(
        self,
        topic: str,
        *,
        since: "TableBound" = None,
        until: "TableBound" = None,
        partitions: Iterable[int] | None = None,
        columns: Iterable[str] | Mapping[str, Any] | None = None,
        schema: Any = None,
        latest: bool | Literal["merge"] | None = None,
        key: type | None = None,
        value: type | None = None,
        sample: int | None = 1000,
        on_error: OnError = "raise",
        keep_unfit: bool = False,
        on_progress: Callable[[int, int], object] | None = None,
    ) -> "Table":
        """Open a topic as a table, like awaiting ``ottla.client.Client.table``. Raises OttlaError."""
        inner = self._inner.table(
            topic,
            since=since,
            until=until,
            partitions=partitions,
            columns=columns,
            schema=schema,
            latest=latest,
            key=key,
            value=value,
            sample=sample,
            on_error=on_error,
            keep_unfit=keep_unfit,
            on_progress=on_progress,
        )
        from .blocking.table import Table

        async def opened() -> Table:
            return Table(await inner, self._background)

        return self._background.run(opened)

    def metrics(self) -> ClientMetrics:
        """Return the metrics of all open producers and consumers."""
        inner: _client.Client = self._inner
        return self._background.call(inner.metrics)

    def close(self) -> None:
        """Close all open consumers, producers and connections, and end the threads. Idempotent."""
        self._close(self._inner.close)

    def _close(self, close: Callable[[], Awaitable[None]]) -> None:
        if self._background.stopped:
            return
        for worker in list(self._workers):
            worker.refuse_inside("close the client")
        self._background.check_caller()
        try:
            self._background.run(close)
        finally:
            self._background.stop()
            for worker in list(self._workers):
                worker.stop()


def _in_worker(assignor: Any, worker: CallbackThread) -> Any:
    """Make a user's own assignor run in the callback thread. The SDK's assignors, given by name, stay as they are."""
    if isinstance(assignor, str) or not callable(getattr(assignor, "assign", None)):
        return assignor
    assign = worker.wrapped(assignor.assign)
    # The membership calls these without awaiting them, so they run on the event loop.
    methods = ("user_data", "wants_rebalance", "leaves")
    optional = {name: getattr(assignor, name) for name in methods if hasattr(assignor, name)}
    return SimpleNamespace(name=assignor.name, cooperative=assignor.cooperative, assign=assign, **optional)


__all__ = [
    "NEW",
    "AclDecision",
    "AclEntry",
    "Admin",
    "AuthenticationFailed",
    "Avro",
    "BadInterceptor",
    "BufferFull",
    "CallbackFailed",
    "Client",
    "ClusterDescription",
    "Codec",
    "CommitFailed",
    "CommitUnknown",
    "ConfigError",
    "Conflict",
    "ConnectFailed",
    "ConnectionLost",
    "Consumer",
    "ConsumerBusy",
    "ConsumerOptions",
    "ConsumerRecord",
    "CorruptBatchError",
    "DeliveryFailed",
    "DeliveryTimeout",
    "Digits",
    "ErrorCode",
    "Fenced",
    "Figure",
    "GroupConsumer",
    "GroupDescription",
    "GroupList",
    "Progress",
    "ProgressList",
    "GroupMember",
    "GroupOptions",
    "GroupPartition",
    "Job",
    "Json",
    "ListedGroup",
    "LockLost",
    "LogTruncated",
    "NodeDescription",
    "NotAssigned",
    "NotAuthorized",
    "NotEnoughReplicas",
    "OffsetChange",
    "OffsetsUndo",
    "OttlaError",
    "Outbox",
    "OutgoingRecord",
    "PartitionDescription",
    "PatternConsumer",
    "Producer",
    "ProducerOptions",
    "Protobuf",
    "Queue",
    "RecordColumns",
    "RecordMetadata",
    "Reason",
    "RecordTooLarge",
    "Reject",
    "RequestFailed",
    "Retry",
    "Schedule",
    "SchemaIncompatible",
    "SchemaInvalid",
    "SchemaNotFound",
    "TopicDescription",
    "TombstonesMissed",
    "TopicExists",
    "TopicNotFound",
    "Transaction",
    "TransactionAborted",
    "UndecodableRecord",
    "UnencodableRecord",
    "UserDescription",
    "connect",
    "murmur2",
    "partition_for_key",
]


def __getattr__(name: str) -> Any:
    """Import a blocking class at its first use. Names that need no blocking version come from the asyncio SDK."""
    if name in _LATE_MODULES:
        with late_import:
            return getattr(import_module(f"ottla.client.blocking.{_LATE_MODULES[name]}"), name)
    if name == "Table":  # it is not in __all__, since it needs an extra
        require_arrow()
        return import_module("ottla.client.blocking.table").Table
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("ottla.client"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
