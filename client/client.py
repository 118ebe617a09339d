"""The client: connects to a cluster, and creates producers and consumers that share its connections."""

import asyncio
import os
import weakref
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, tzinfo
from functools import lru_cache, partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, overload
from uuid import UUID

from ottla.common.clock import Clock
from ottla.common.durations import Duration
from ottla.common.randomness import RandomSource
from ottla.protocol.addresses import Address
from ottla.protocol.topic_patterns import BadPattern, check_pattern

from .cluster.connect_options import DEFAULT_SERVERS, default_servers, parse_servers, reach
from .cluster.late_imports import LateAttribute, late_import
from .cluster.limits import GROUP_MAX
from .cluster.login import Login, TokenFunction
from .cluster.metadata import Cluster
from .cluster.option_names import check_names, fields_of, only_known_arguments
from .cluster.overrides import is_overridden
from .cluster.tasks import awaited, name_of, named
from .cluster.tls import scheme_of
from .consume.arguments import chosen_functions, chosen_topics
from .consume.options import ConsumerOptions, check_name, check_rack
from .consume.reader import Decoding, OnConsume, OnError
from .consume.starts import Start
from .consume.subscribed import Subscribed
from .consumer import Consumer
from .errors import ConfigError, DeliveryFailed
from .group.options import GroupOptions
from .group_consumer import GroupConsumer
from .keys import KeyCalls
from .metrics import ClientMetrics, Latencies
from .pattern_consumer import PatternConsumer
from .produce.encoding import OnSend, RecordEncoding
from .produce.options import ProducerOptions
from .produce.transactional_id import TransactionalIds, check_transactional_id
from .producer import CANCELLED_FLUSH_S, Producer
from .records import ConsumerRecord, K, V
from .runtime.cleanup import CLEANUP_S, despite_cancellation
from .serializers import AnyCodec, Codec, NeedsCluster, codec_for
from .tables import require_arrow
from .transaction import Transaction
from .typed.annotations import TypeExpression

if TYPE_CHECKING:
    from .admin import Admin
    from .queue.queue import Queue
    from .queue.shared_fetcher import SharedFetchers
    from .schedule import Schedule
    from .tables.scan import TableBound
    from .tables.table import Table

PRODUCER_ARGUMENTS = ("key", "value", "interceptors")
TRANSACTION_ARGUMENTS = ("transactional_id", "consumer", "timeout_s", *PRODUCER_ARGUMENTS)
CODECS_MAX = 64
KEY_TYPES = (str, bytes, int, float, UUID)
"""Keys whose encoding follows from their type. Any other may be JSON, or have a schema."""
CONSUMER_ARGUMENTS = ("topic", "group", "start", "pattern", "partitions", "key", "value", "on_error", "interceptors")
KeyKind = TypeExpression[K] | Codec[K] | NeedsCluster[K]
ValueKind = TypeExpression[V] | Codec[V] | NeedsCluster[V]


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
    """Create a client for a cluster. ``servers`` has some of its nodes, as ``"host:port,host:port"`` or a list.

    Without ``servers``, it uses the environment variable OTTLA_SERVERS, else the cluster that you have chosen with
    `ottla use`, else 127.0.0.1:7080, as the commands do.

    The client logs in with ``user`` and ``password``, or with a ``token``. In place of a token, you may give a function
    or coroutine function that returns one: it is called for each connection, and so can renew tokens that expire soon.
    A plain function runs in a thread. Without credentials, the client uses the environment variables OTTLA_USER and
    OTTLA_PASSWORD_FILE, or OTTLA_TOKEN_FILE, if they are set. It reads these files again for each login.

    With ``ca``, all connections use TLS. ``ca`` is a file with the certificate of the cluster's CA, the certificate
    itself as PEM, or "system" for the CAs that this machine trusts. ``cert`` and ``key`` are files of a client
    certificate; one file may have both. If none of the three is given, OTTLA_CA, OTTLA_CERT and OTTLA_CERT_KEY apply.
    Without these arguments and variables, the client uses the login that `ottla login` has saved.

    Tests may replace the time with ``clock``, and the random numbers with ``random_source``.

    The client opens no connection before it is used or entered. Raises ConfigError.

    Example:

        async with ottla.connect("127.0.0.1:7080") as client:
            await client.admin.create_topic("invoices", partitions=3)
    """
    addresses = parse_servers(default_servers() if servers is DEFAULT_SERVERS else servers)
    credentials, tls = reach(addresses, user=user, password=password, token=token, ca=ca, cert=cert, key=key)
    is_real_default = servers is DEFAULT_SERVERS and not is_overridden()
    rack = check_rack(os.environ.get("OTTLA_CLIENT_RACK", ""))

    def cluster(known: Iterable[Address], clock: Clock | None = None, rng: RandomSource | None = None) -> Cluster:
        login = None if credentials is None else Login(credentials, scheme_of(tls))
        return Cluster(known, clock=clock, rng=rng, login=login, tls=tls)

    def create(known: Iterable[Address]) -> Client:
        client = Client(cluster(known, clock, random_source))
        succession = client.cluster.succession
        client.cluster.rack, client.cluster.is_real_default = rack, is_real_default
        client._another_cluster = lambda: cluster(succession.servers)
        client._another = lambda: create(succession.servers)
        return client

    return create(addresses)


class Client:
    """A client of one cluster.

    Use it as a context manager. Entering raises ConnectFailed if no node responds, and AuthenticationFailed if the
    cluster does not let the client in.

    Close producers and consumers before the client. Closing the client also closes any that are still open.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._commit_latencies_s = Latencies()  # of transactions
        self._producers: weakref.WeakSet[Producer[Any, Any]] = weakref.WeakSet()
        self._queues: weakref.WeakSet[Queue[Any, Any]] = weakref.WeakSet()
        self._schedules: weakref.WeakSet[Schedule] = weakref.WeakSet()
        self._consumers: set[Consumer[Any, Any] | GroupConsumer[Any, Any]] = set()
        self._transactional_ids = TransactionalIds(self.cluster)
        self.key_calls = KeyCalls(cluster)
        self._cached_codec = lru_cache(CODECS_MAX)(partial(_codec_in, cluster))
        self._another: Callable[[], Client] | None = None  # with the same arguments, for a forked process
        self._another_cluster: Callable[[], Cluster] | None = None  # for the thread that renews the locks of jobs

    @LateAttribute
    def admin(self) -> "Admin":
        """The admin client."""
        from .admin import Admin

        return Admin(self.cluster)

    @LateAttribute
    def _shared_fetchers(self) -> "SharedFetchers":
        from .queue.shared_fetcher import SharedFetchers

        return SharedFetchers(self.cluster, self._another_cluster)

    async def __aenter__(self) -> Self:
        self.cluster.check_loop()
        try:
            await self.cluster.refresh()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.close()
        except DeliveryFailed:  # it is logged, and must not replace the block's own exception
            if kind is None:
                raise

    def producer(
        self,
        *,
        key: KeyKind[K] = bytes,  # type: ignore[assignment]
        value: ValueKind[V] = bytes,  # type: ignore[assignment]
        interceptors: Iterable[OnSend] = (),
        **options: Any,
    ) -> Producer[K, V]:
        """Create a producer. ``options`` are the fields of ProducerOptions.

        ``key`` and ``value`` are types or codecs (see ``serializers``). Each interceptor may change the records to be
        sent. Raises ConfigError.

        Example:

            async with client.producer(key=str, value=dict) as producer:
                await producer.send("payments", {"cents": 350}, key="ann")
        """
        check_names((ProducerOptions,), options, PRODUCER_ARGUMENTS)
        encoding = self._encoding(key, value, interceptors)
        created: Producer[K, V] = Producer(self.cluster, ProducerOptions(**options), encoding, None, self.key_calls)
        self._producers.add(created)
        return created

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
        """Create a transaction, whose records ``read_committed`` readers get all together or not at all.

        The ``transactional_id`` belongs to one process and stays the same when the process restarts. This client's
        first transaction with the id aborts what a former process left open, and fences that process. The cluster
        aborts a transaction that is open for longer than ``timeout_s``. The other arguments are those of ``producer``;
        ``acks`` is always "all". Raises ConfigError.

        A group ``consumer`` commits its positions together with the records, and its automatic commits end for good.
        After an abort it returns the same records again.

        Example:

            async with client.transaction("checkout-1", value=str) as transaction:
                await transaction.send("orders", "tea")
                await transaction.send("parcels", "tea for ann")
        """
        check_names((ProducerOptions,), options, TRANSACTION_ARGUMENTS)
        encoding = self._encoding(key, value, interceptors)
        check_transactional_id(transactional_id)
        known = self._transactional_ids.get(transactional_id)
        created: Transaction[K, V] = Transaction(
            self.cluster,
            known,
            ProducerOptions(**options),
            encoding,
            timeout_s,
            self._producers.add,
            consumer,
            self._commit_latencies_s.append,
        )
        return created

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
        """Create a consumer. Its type depends on ``group`` and ``pattern``.

        * Without a group, a Consumer reads one topic. ``partitions`` selects some partitions; None means all, including
          future ones. ``options`` are the fields of ConsumerOptions.
        * With a ``group``, a GroupConsumer reads its assigned partitions of one or several topics. ``start`` is only
          for partitions without a committed offset. ``options`` may also be fields of GroupOptions.
        * ``pattern`` replaces the topic. It is an RE2 regular expression that must match whole topic names, including
          those of future topics. Without a group, the result is a PatternConsumer.

        ``start`` is "earliest", "latest", a time such as "-1h" or "2026-11-01T00:00Z", a datetime, a timedelta before
        now, an offset, or offsets by partition number or by (topic, partition). It is fixed when the block is entered.
        Partitions that the offsets leave out, and future ones, are read from their beginning.

        ``key`` and ``value`` are types or codecs (see ``serializers``). ``on_error`` is "raise", "skip" or a function,
        for undecodable records. Each interceptor may change the records that the user gets. Raises ConfigError.

        Example:

            def bill(record):
                print(record.value)
                consumer.stop()  # otherwise it waits for more records

            async with client.consumer("orders", group="billing", value=str) as consumer:
                await consumer.run(bill)
        """
        check_names((ConsumerOptions, GroupOptions), options, CONSUMER_ARGUMENTS)
        if group is None:
            _check_needs_no_group(options)
        if callable(on_error):
            on_error = named("on_error", on_error)
        chain = chosen_functions("interceptors", interceptors)
        called = tuple(named(f"the interceptor {name_of(one)}", one) for one in chain)
        decoding = Decoding(self._codec(key, "key"), self._codec(value, "value"), on_error, called)
        _check_topics(topic, pattern, partitions)
        if group is None and pattern is not None:
            by_pattern: PatternConsumer[Any, Any] = PatternConsumer(
                self.cluster, pattern, start, ConsumerOptions(**options), decoding
            )
            self._keep(by_pattern)
            return by_pattern
        if group is None:
            if not isinstance(topic, str):
                raise ConfigError("without a group a consumer reads one topic.", hint="Name a group, or one topic.")
            alone: Consumer[Any, Any] = Consumer(
                self.cluster, topic, start, partitions, ConsumerOptions(**options), decoding
            )
            self._keep(alone)
            return alone
        if partitions is not None:
            raise ConfigError("the group assigns the partitions.", hint="Leave group or partitions out.")
        in_group = {name: options.pop(name) for name in list(options) if name in fields_of(GroupOptions)}
        for name in ("on_assigned", "on_revoked", "on_lost"):
            if callable(in_group.get(name)):
                in_group[name] = awaited(name, in_group[name])
        topics = () if pattern is not None else chosen_topics(topic)
        subscribed = Subscribed(self.cluster, topics, pattern)
        consumer_options, group_options = ConsumerOptions(**options), GroupOptions(**in_group)
        with late_import:
            from .group.joining import create_membership

        join = partial(create_membership, group, subscribed, consumer_options, group_options)
        created: GroupConsumer[Any, Any] = GroupConsumer(
            self.cluster, subscribed, group, start, consumer_options, group_options, join, decoding
        )
        self._keep(created)
        return created

    def queue(
        self,
        topic: str | Iterable[str],
        *,
        group: str,
        start: Start | None = None,
        key: KeyKind[K] = bytes,  # type: ignore[assignment]
        value: ValueKind[V] = bytes,  # type: ignore[assignment]
    ) -> "Queue[K, V]":
        """Create a worker of a queue. Each record of the topic goes to one worker of the group, as a job.

        With several topics, workers get a topic's jobs while the topics listed before it have none available.

        In a topic that it has not read, the group begins at ``start``: "earliest", "latest", or a timedelta for the
        records up to that age. By default, the group's config decides, or "earliest" if that is not set. ``key`` and
        ``value`` are types or codecs (see ``serializers``). A job that cannot be decoded goes to the dead letters.
        Raises ConfigError.

        Example:

            async with client.queue("orders", group="packers") as queue:
                job = await queue.take()
                print(job.value)
                await job.ack()
        """
        with late_import:
            from .queue.queue import Queue

        check_name("group", group, GROUP_MAX)
        decoding = Decoding(self._codec(key, "key"), self._codec(value, "value"))
        created: Queue[K, V] = Queue(self.cluster, self._shared_fetchers, chosen_topics(topic), group, start, decoding)
        self._queues.add(created)
        return created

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
        """Create a schedule, which sends one job to ``topic`` in each period, however many processes run it.

        The periods are an interval (``every``), or a ``cron`` expression in a ``timezone``, by default UTC. Schedules
        with the same ``name`` and topic are one. ``job`` is the job's value, or a quick function that returns it for
        the time of a period. ``value`` is its type or codec (see ``serializers``), and ``key`` is the key of each job.

        After a stop of all its processes, the missed periods of the last ``catch_up`` get their jobs, and at least the
        newest one does. The others are skipped. ``catch_up`` has no default, since only you know whether an old period
        still needs its job. Raises ConfigError.

        Example:

            async with client.schedule("nightly", "reports", b"sales", cron="0 3 * * *", catch_up="7d"):
                pass  # run the workers here
        """
        with late_import:
            from .queue.periods import periods_of
            from .schedule import Schedule, ScheduleOptions

        periods = periods_of(every, cron, timezone)
        options = ScheduleOptions(name, topic, f"{topic}.schedules", job, key, periods, catch_up)
        encoding = self._encoding(str if isinstance(key, str) else bytes, value, ())
        created = Schedule(self.cluster, self.key_calls, options, encoding)
        self._schedules.add(created)
        return created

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
        """Return the committed records of a topic as a table. This needs the extra ``tables``, and joins no group.

        * ``since``, ``until``: a time such as "-1h" or "2026-11-01T00:00Z", a datetime, a timedelta before now, or
          offsets by partition, such as the ``ends`` of an earlier table.
        * ``columns``: the names of the wanted columns, or a mapping from these to their types.
        * ``schema``: a mapping with the types of some fields; or an Arrow schema or a class for all fields.
        * ``latest``: only the newest row of each key that is not deleted. With "merge", a field that a JSON object
          lacks keeps its earlier value. It is the default for a captured database table; False gives its changes.
        * ``key``: ``str``, ``bytes`` or ``int``. ``value``: ``dict`` for fields, or ``str`` or ``bytes`` for one
          column. By default both are inferred.
        * ``sample``: how many records inference reads at each end of a partition: all if None, or with ``latest``.
        * ``on_error``: "raise", "skip" or a function, for undecodable records.
        * ``keep_unfit``: a value that does not fit its column is null there, and goes into ``_rest``. Otherwise it
          raises UndecodableRecord.
        * ``on_progress``: is called while the topic is read, with the number of offsets read so far, and the total.

        Raises ConfigError.
        """
        require_arrow()
        from .tables.table import Table

        return Table(
            self.cluster,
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

    async def get(
        self,
        topic: str,
        key: K,
        *,
        wait_s: Duration = 0,
        value: ValueKind[V] = bytes,  # type: ignore[assignment]
        key_type: KeyKind[K] | None = None,
        timeout_s: Duration = 30,
    ) -> ConsumerRecord[K, V] | None:
        """Return the newest record of a key, or None if it has none or was deleted. The topic needs ``key.index``.

        The lookup sees every write acknowledged before the call. If there is no value, it waits ``wait_s`` for one.
        ``value`` is a type or a codec (see ``serializers``). So is ``key_type``, which a structured key needs. Failures
        of nodes and of the schema registry are retried. The whole call takes at most ``wait_s`` plus ``timeout_s``.
        Raises UndecodableRecord, TopicNotFound or another OttlaError.

        Example:

            await client.admin.create_topic("results", config={"key.index": "true"})
            newest = await client.get("results", "job-17", value=dict)
        """
        return await self.key_calls.get(topic, key, self._key_decoding(key, key_type, value), wait_s, timeout_s)

    async def history(
        self,
        topic: str,
        key: K,
        *,
        start: int = 0,
        limit: int | None = None,
        value: ValueKind[V] = bytes,  # type: ignore[assignment]
        key_type: KeyKind[K] | None = None,
        wait_s: Duration = 0,
        timeout_s: Duration = 30,
    ) -> list[ConsumerRecord[K, V]]:
        """Return the records of a key, oldest first, including tombstones. Other arguments are as in ``get``.

        To read a long history in parts, give a ``limit``, and continue with ``start`` at the last offset plus one.
        If the key has no record from ``start`` on, this waits ``wait_s`` for one, so such a loop follows the key.
        """
        decoding = self._key_decoding(key, key_type, value)
        return await self.key_calls.history(topic, key, decoding, start, limit, wait_s, timeout_s)

    def _key_decoding(self, key: object, key_type: Any, value: Any) -> Decoding:
        if key is None:
            raise ConfigError("key is None.", hint="Records without a key are not indexed.")
        if key_type is None and (key_type := next((each for each in KEY_TYPES if isinstance(key, each)), None)) is None:
            hint = "Give the type or codec that the producer has as its key."
            raise ConfigError(f"a key of type {type(key).__name__} needs key_type.", hint=hint)
        return Decoding(self._key_codec(key_type, "key"), self._key_codec(value, "value"))

    def _key_codec(self, what: Any, flag: str) -> AnyCodec | None:
        """Return a key or value codec for key lookups. It is cached, since it is slow to create and holds schemas."""
        try:
            return self._cached_codec(what, flag)
        except TypeError:  # it is not hashable
            return self._codec(what, flag)

    def _codec(self, what: Any, flag: str) -> AnyCodec | None:
        return _codec_in(self.cluster, what, flag)

    def _encoding(self, key: Any, value: Any, interceptors: Iterable[OnSend]) -> RecordEncoding:
        key_codec, value_codec = self._codec(key, "key"), self._codec(value, "value")
        return RecordEncoding(key_codec, value_codec, chosen_functions("interceptors", interceptors))

    def _keep(self, consumer: Consumer[Any, Any] | GroupConsumer[Any, Any]) -> None:
        """Hold a reference to a consumer until it is closed, so that ``close`` can make it leave its group."""
        self._consumers = {open_one for open_one in self._consumers if not open_one.closed}
        self._consumers.add(consumer)
        consumer._new_producer = partial(self.producer, linger_ms=0)

    def metrics(self) -> ClientMetrics:
        """Return the metrics of all open producers and consumers."""
        return ClientMetrics(
            producers=tuple(producer.metrics() for producer in self._producers if not producer.closed),
            consumers=tuple(consumer.metrics() for consumer in self._consumers if not consumer.closed),
            transaction_commit_latency_ms_p50=self._commit_latencies_s.percentile_ms(50),
            transaction_commit_latency_ms_p99=self._commit_latencies_s.percentile_ms(99),
        )

    async def close(self) -> None:
        """Close all open consumers, producers and connections. Idempotent.

        They close as if their ``async with`` blocks were cancelled, so producers flush for at most 5 s. Raises the
        errors of callbacks, and DeliveryFailed as ``Producer.close`` does.
        """
        await despite_cancellation(self._close(), 2 * CLEANUP_S)  # first the consumers, and then the producers

    async def _close(self) -> None:
        consumers = [each for each in (*self._consumers, *self._queues, *self._schedules) if not each.closed]
        try:
            leave = (consumer.__aexit__(asyncio.CancelledError, None, None) for consumer in consumers)
            failures = await asyncio.gather(*leave, return_exceptions=True)
            # Only now, since ``on_revoked`` may send. A transaction closes its producer itself.
            producers = [each for each in self._producers if not each.closed and each._transaction is None]
            flush = (producer.close(timeout_s=CANCELLED_FLUSH_S) for producer in producers)
            failures += await asyncio.gather(*flush, return_exceptions=True)
        finally:
            await self.key_calls.close()
            await self.cluster.close()
        for failure in filter(None, failures):
            raise failure


def _codec_in(cluster: Cluster, what: Any, flag: str) -> AnyCodec | None:
    return what.bound(cluster, flag) if isinstance(what, NeedsCluster) else codec_for(what, flag)


def _check_needs_no_group(options: Iterable[str]) -> None:
    for name in options:
        if name in fields_of(GroupOptions):
            raise ConfigError(f"{name} is for consumers in a group.", hint="Name a group, or leave it out.")


def _check_topics(topic: Any, pattern: str | None, partitions: Any) -> None:
    if (topic is None) == (pattern is None):
        raise ConfigError("a consumer needs either a topic or a pattern.", hint="Give one of the two.")
    if pattern is None:
        return
    if partitions is not None:
        raise ConfigError("a pattern selects whole topics.", hint="Leave pattern or partitions out.")
    if not isinstance(pattern, str):
        raise ConfigError(f"pattern is {pattern!r:.100}.", hint="Give a regular expression as a string.")
    try:
        check_pattern(pattern)
    except BadPattern as bad:
        raise ConfigError(f"pattern: {bad}.") from bad
