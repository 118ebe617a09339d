"""App: the topology and settings of an application, like Kafka Streams' StreamsBuilder. Defining it starts nothing."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextvars import ContextVar
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, TypedDict, TypeVar, Unpack, overload

from ottla.client import Codec, ConfigError
from ottla.client.spi.cluster import DEFAULT_SERVERS, default_servers
from ottla.client.spi.handlers import GRACE_S, Stop, finishing_at_sigterm, grace_of, let_others_finish
from ottla.common.dead_letters import application_topic
from ottla.common.durations import Duration

from .arguments import check_name, duration_ms, duration_or_zero_ms
from .dsl.stream import StoreOf, Stream, read_global_table, read_topic
from .dsl.tables import Table, keep_table
from .dsl.topic_codecs import TopicKind, codec_of_topic
from .dsl.topology import Resource, Topology
from .errors import OnError, check_on_error
from .joins.global_table import GlobalTableSpec
from .queries.in_process import Queries, QueryTime
from .runtime.schedules import Schedule
from .runtime.watermarks import IdlePolicy
from .state.codecs import store_codec
from .steps.source import InputTopic
from .steps.topic_limits import TopicLimits

if TYPE_CHECKING:
    from .testing import World

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")
Scheduled = TypeVar("Scheduled", bound=Callable[[], Awaitable[None] | None])
GUARANTEES = ("at_least_once", "exactly_once")


MEMORY_BYTES = 64 * 1024 * 1024
MEMORY_BYTES_MIN = 1024 * 1024
STANDBYS_MAX = 10

is_loading: ContextVar[bool] = ContextVar("is_loading", default=False)
"""True while `ottla streams` imports the user's file. The command runs the application, so the file must not."""


class EventTimeOptions[V](TypedDict, total=False):
    """The options of ``App.stream`` for event time."""

    time: Callable[[V], datetime | int]
    disorder: Duration


class App(Queries):
    """An application with a name, which is also its consumer group.

    ``on_error`` determines what happens to a record for which a function raises an error: "stop" the worker, "skip" it,
    or send it to the topic ``dlq.streams-NAME`` ("dead_letter"). It may also be a function that returns one of these.

    A window closes when the watermark passes its end plus its grace, and only records move the watermark. A partition
    that holds back others follows the newest event time of its topic once it has been silent for a minute. With
    ``idle`` or ``wall_clock=True``, a partition that is silent for that long follows the wall clock instead. With
    ``wall_clock=False`` it waits; if ``idle`` is also given, it follows the topics that it is joined or merged with.

    Outputs, stores and read positions are committed in one transaction, so each record takes effect exactly once. That
    satisfies either ``guarantee``.

    Stores are files, of which each worker keeps about ``memory_bytes`` in memory. With ``store="memory"`` they have no
    files, and must fit into memory. With ``standbys``, that many other workers keep standby replicas of each task's
    stores, so that the task need not restore them if its worker dies.

    Example:

        app = App("words")
        words = app.stream("lines", value=str).flat_map(str.split)
        words.key_by(str.lower, key=str).count("counts").to("word-counts")
    """

    def __init__(
        self,
        name: str,
        *,
        on_error: OnError = "stop",
        idle: Duration | None = None,
        wall_clock: bool | None = None,
        guarantee: Literal["at_least_once", "exactly_once"] = "exactly_once",
        store: Literal["disk", "memory"] = "disk",
        memory_bytes: int = MEMORY_BYTES,
        standbys: int = 0,
    ) -> None:
        check_name("name", name)
        check_on_error(on_error)
        if wall_clock is not None and type(wall_clock) is not bool:
            raise ConfigError(f"wall_clock is {wall_clock!r:.100}.", hint="Give True or False.")
        if guarantee not in GUARANTEES:
            raise ConfigError(f"guarantee is {guarantee!r:.100}.", hint=f"Give {' or '.join(GUARANTEES)}.")
        if store not in ("disk", "memory"):
            raise ConfigError(f"store is {store!r:.100}.", hint='Give "disk" or "memory".')
        if type(memory_bytes) is not int or memory_bytes < MEMORY_BYTES_MIN:
            raise ConfigError(f"memory_bytes is {memory_bytes!r:.100}.", hint=f"Give at least {MEMORY_BYTES_MIN}.")
        if type(standbys) is not int or not 0 <= standbys <= STANDBYS_MAX:
            raise ConfigError(f"standbys is {standbys!r:.100}.", hint=f"Give a number from 0 to {STANDBYS_MAX}.")
        if standbys and store == "memory":
            raise ConfigError("standbys copy files, and this application has none.", hint='Leave out store="memory".')
        super().__init__(name)
        self.on_error = on_error
        self.guarantee = guarantee
        self.idle_policy = IdlePolicy.of(None if idle is None else duration_ms("idle", idle), wall_clock)
        self.has_files = store == "disk"
        self.memory_bytes = memory_bytes
        self.standbys = standbys
        self.graph = Topology(name)
        self.resources: list[Resource[Any]] = []
        self.limits = TopicLimits()
        self.schedules: list[Schedule] = []
        self._stops: set[Stop] = set()  # of the running workers

    @property
    def dead_letters(self) -> str:
        """The dead-letter topic, for records that a function could not handle."""
        return application_topic(self.name)

    @property
    def written_topics(self) -> list[str]:
        """All topics that the workers write records to."""
        return [*self.graph.outputs, *self.graph.repartition_topics, *self.graph.changelogs, self.dead_letters]

    @overload
    def stream(self, topic: str, **times: Unpack[EventTimeOptions[bytes]]) -> Stream[bytes | None, bytes]: ...

    @overload
    def stream(
        self, topic: str, *, value: TopicKind[V], **times: Unpack[EventTimeOptions[V]]
    ) -> Stream[bytes | None, V]: ...

    @overload
    def stream(
        self, topic: str, *, key: TopicKind[K], value: TopicKind[V], **times: Unpack[EventTimeOptions[V]]
    ) -> Stream[K, V]: ...

    def stream(
        self, topic: str, *, key: Any = bytes, value: Any = bytes, time: Any = None, disorder: Duration = 0.0
    ) -> Stream[Any, Any]:
        """Read a topic. ``key`` and ``value`` are types or codecs, as those of a consumer. Raises ConfigError.

        ``time`` returns the event time of a value, as a datetime or in milliseconds since 1970. Without it, the
        record's timestamp is used. Event times may be out of order by up to ``disorder``, which delays the watermark.

        Example:

            sales = app.stream("sales", key=str, value=int)
            sales.filter(lambda count: count > 1).to("bulk-sales")
        """
        check_name("topic", topic)
        if time is not None and not callable(time):
            raise ConfigError(f"time is {time!r:.100}.", hint="Give a function of the value.")
        disorder_ms = duration_or_zero_ms("disorder", disorder)
        given = InputTopic(
            topic, codec_of_topic(key, topic, "key"), codec_of_topic(value, topic, "value"), time, disorder_ms
        )
        return read_topic(self.graph, given)

    def table(
        self,
        topic: str,
        *,
        key: TopicKind[K],
        value: TopicKind[V],
        history: Duration | None = None,
        global_table: bool = False,
        ttl: Duration | None = None,
    ) -> Table[K, V]:
        """Read a topic as a table: the newest value of each key. Raises ConfigError.

        With ``history``, such as "1d", the table is versioned: a join finds the value as of each stream record's time.
        With ``global_table``, each worker reads all partitions, as for a GlobalKTable, so that a record can be joined
        by any key. With ``ttl``, a key is removed once that much event time has passed since its last record.

        Example:

            prices = app.table("prices", key=str, value=int)
            prices.filter(lambda price: price < 5).to("bargains")
        """
        check_name("topic", topic)
        if global_table and history is not None:
            raise ConfigError("a global table has no history.", hint="Leave out one of the two options.")
        if global_table and ttl is not None:
            raise ConfigError("a global table has no ttl.", hint="Leave out one of the two options.")
        keys, values = codec_of_topic(key, topic, "key"), codec_of_topic(value, topic, "value")
        if global_table:
            return read_global_table(self.graph, GlobalTableSpec(topic, keys, values))
        stream = read_topic(self.graph, InputTopic(topic, keys, values))
        return keep_table(stream, topic, 0 if history is None else duration_ms("history", history), ttl)

    def store(
        self, name: str, *, key: type[K] | Codec[K], value: type[V] | Codec[V], ttl: Duration | None = None
    ) -> "StoreOf[K, V]":
        """Declare a state store for ``process``: a dictionary that survives its worker. Raises ConfigError.

        With ``ttl``, such as "1d", an entry expires that long after its last write, in event time: later records do not
        see the entry, and it is deleted once the watermark has passed its expiry time.
        """
        return StoreOf(
            self.graph.add_store(name, store_codec(key, "key"), store_codec(value), tracks_mutations=True, ttl=ttl)
        )

    def resource(self, make: Callable[[], AsyncIterator[T]]) -> "Resource[T]":
        """Decorate an asynchronous generator that opens a resource, such as a connection, yields it, and closes it.

        Each worker opens the resource before its first record. Calling the decorated function then returns it.
        """
        resource = Resource(contextlib.asynccontextmanager(make), getattr(make, "__name__", "resource"))
        self.resources.append(resource)
        return resource

    def every(self, period: Duration, *, once: bool = False) -> Callable[[Scheduled], Scheduled]:
        """Decorate a function without arguments, which every worker then calls once per ``period``.

        With ``once``, only one of the application's workers calls it. The last period is stored under the function's
        name, so a restart does not repeat it. Periods that began while no worker ran get one call at the start.
        """
        every_ms = duration_ms("period", period)

        def add(function: Scheduled) -> Scheduled:
            self.schedules.append(Schedule(function, every_ms, once))
            return function

        return add

    def run(self, servers: str = DEFAULT_SERVERS, *, rack: str = "") -> None:
        """Run one worker in this process until ``stop``, SIGTERM or Ctrl-C. `ottla streams run` starts several."""
        with contextlib.suppress(KeyboardInterrupt):
            asyncio.run(self.serve(servers, rack=rack))

    async def serve(
        self,
        servers: str = DEFAULT_SERVERS,
        *,
        http: str | None = None,
        data: str = "ottla-streams",
        tls_cert: str | None = None,
        tls_key: str | None = None,
        tls_names: str | None = None,
        rack: str = "",
        insecure: bool = False,
        stop_on_sigterm: bool | None = None,
        grace_s: Duration = GRACE_S,
    ) -> None:
        """Run one worker in a program's own event loop, until ``stop``, SIGTERM or a cancellation.

        Without ``servers``, it finds its cluster as ``connect`` does. ``http`` is an address for its metrics and
        queries. The directory ``data`` has its stores and its identity. ``stop_on_sigterm`` and ``grace_s`` are as in
        ``Queue.run``. The other arguments are the options of `ottla streams run`. Raises StepFailed, and errors of the
        client.
        """
        from ottla.client.spi.http import tls_options

        from .runtime.worker import ApplicationWorker

        if is_loading.get():
            raise ConfigError(
                "the file runs its application while it is loaded.", hint='Put this behind: if __name__ == "__main__":'
            )
        servers = default_servers() if servers is DEFAULT_SERVERS else servers
        tls = tls_options(tls_cert, tls_key, tls_names)
        worker = ApplicationWorker(self, servers, http, data, tls=tls, rack=rack, insecure=insecure)
        await let_others_finish(stop_on_sigterm)
        self._stops.add(stop := Stop(seconds := grace_of(grace_s)))
        try:
            with finishing_at_sigterm(stop_on_sigterm, stop.request, seconds):
                await worker.run_until(stop)
        finally:
            self._stops.remove(stop)

    def stop(self, *, grace_s: Duration | None = None) -> None:
        """Let the workers of ``run`` and ``serve`` begin no new record, commit those that have begun, and return.

        ``grace_s`` overrides their grace period. This returns at once, and any thread or signal handler may call it.
        """
        for stop in self._stops.copy():
            stop.request(None if grace_s is None else grace_of(grace_s))

    def test(
        self,
        *,
        partitions: int = 1,
        seed: int = 0,
        workers: int = 1,
        batch: int = 100,
        start: QueryTime | None = None,
        topics: Mapping[str, Mapping[str, object]] | None = None,
    ) -> "World":
        """Return a test driver that runs the application without a cluster, on virtual time. See ``testing.World``.

        Example:

            app.stream("lines", value=str).map(str.upper).to("headlines")
            with app.test() as world:
                world.send("lines", "tea")
                assert world.read("headlines") == [(None, "TEA")]
        """
        from .testing import World

        return World(self, partitions=partitions, seed=seed, workers=workers, batch=batch, start=start, topics=topics)

    def __str__(self) -> str:
        return f"{self.name}\n{self.graph}"
