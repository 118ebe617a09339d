"""A client's cached metadata (brokers, topics, partition leaders) and its requests to the cluster's nodes."""

import asyncio
import itertools
import math
import ssl
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

import msgspec

from ottla.common.clock import Clock, SystemClock
from ottla.common.randomness import RandomSource, SystemRandomSource
from ottla.common.reasons import ErrorInfo
from ottla.common.tasks import cancel_and_wait, retrieve_exception
from ottla.log.model import BrokerId, LeaderEpoch, TopicId, TopicIdPartition
from ottla.protocol.addresses import Address
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import PIECE, pieces
from ottla.protocol.metadata import BrokerEndpoint, MetadataRequest, MetadataResponse, TopicMetadata
from ottla.protocol.requests import ErrorResponse, Request, Response
from ottla.protocol.sites import NO_SITE
from ottla.protocol.topic_patterns import matching as matching

from ..errors import (
    AuthenticationFailed,
    ConnectAttempt,
    ConnectFailed,
    OttlaError,
    RequestFailed,
    TopicNotFound,
    error_for,
    no_topic,
)
from .backoff import backoff_s
from .cluster_time import ClusterTime
from .connection import (
    AddressUnreachable,
    Connection,
    ConnectionLost,
    ConnectionPool,
    ConnectionPurpose,
    Dial,
    LoginRefused,
    Outage,
)
from .login import Login
from .moves import Moved
from .overrides import refuse_in_test
from .reachability import Reachability
from .schema_ids import WrittenSchemaIds
from .succession import ClusterReplaced as ClusterReplaced, OtherCluster, Succession
from .topic_cache import Leader as Leader, TopicCache, TopicUser

UNCHECKED_MIN = 8
"""Other clients may delete topics. So all cached ones are refreshed whenever the cache has grown by a quarter, and by
at least this many.
"""
CHECK_DELAY_S = 1.0
"""That refresh waits this long, so that a burst of lookups causes only one."""
METADATA_TIMEOUT_S = 2.5
CREATE_TIMEOUT_S = 12.0
"""The timeout of metadata requests that may create a topic. They wait for the quorum."""
REQUEST_TIMEOUT_S = 5.0
"""The timeout for one node, if any node can handle the request and repeating it is harmless.

It is longer than a controller failover, but short enough to give up a node that lost power.
"""
CROSS_CHECK_S = 5.0
"""How often a client that gets no records asks another node whether the metadata has changed."""
CLOSING_S = 5.0
"""How long ``close`` waits for the consumers and queues that other tasks are closing."""
NOT_FOUND_TIMEOUT_S = 1.0
"""How long to retry an unknown topic. Not every node may know a topic that another client has just created."""
DEAD_SITE_S = 1.0
"""If a new client's first address fails this slowly, its whole site may be down. So the others are tried together."""
TOPIC_NAME_MAX = 1024
"""The longest topic name that a node decodes, in characters. Valid names have at most 249."""


class NodeResponse(NamedTuple):
    """The response to a request that any node could handle.

    ``unsure`` is true if an earlier attempt got no response, but may have been applied.
    """

    response: Response
    unsure: bool


class _Refresh(NamedTuple):
    """A metadata request in flight, which concurrent callers of ``refresh`` can share."""

    names: frozenset[str]
    auto_create: bool
    metadata_index: int  # the response is not older
    task: asyncio.Task[None]

    def serves(self, names: frozenset[str], auto_create: bool, metadata_index: int) -> bool:
        """Return whether a new ``refresh`` with these arguments can share this request instead of sending one."""
        if self.task.done() or self.metadata_index < metadata_index:
            return False
        return names <= self.names and (self.auto_create or not auto_create)


class Cluster:
    """The cluster as one client sees it, shared by all its producers and consumers.

    Cached metadata never gets older: every request names the highest metadata index seen, and an older response only
    adds what no newer one has described.
    """

    def __init__(
        self,
        servers: Iterable[Address],
        *,
        clock: Clock | None = None,
        rng: RandomSource | None = None,
        login: Login | None = None,
        dial: Dial | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.tls = tls
        self.credentials = None if login is None else login.credentials
        self.rack = ""  # of consumers that name none
        self.is_real_default = False  # the program has named no servers, and no test cluster was running
        self.follows = dial is None  # whether it moves to the successor of a primary
        self.clock: Clock = clock or SystemClock()
        self.time = ClusterTime(self.clock, self.refresh_brokers)
        self.rng: RandomSource = rng or SystemRandomSource()
        self.metadata_index = 0
        self.changes = 0  # rises with each change of brokers, topics or leaders; invalidates derived caches
        self.brokers: dict[BrokerId, BrokerEndpoint] = {}
        self.latest: MetadataResponse | None = None
        self.is_replaced = False  # a refresh has raised ClusterReplaced, and none has succeeded since
        self._refresh_failed = False
        self._servers = tuple(servers)
        self._topics = TopicCache()
        self.leader_of = self._topics.leader
        """A faster form of ``leader``, which takes a TopicIdPartition."""
        self.topic_users: weakref.WeakSet[TopicUser] = weakref.WeakSet()
        self._checked_count = 0  # the fewest cached topics since all were last refreshed
        self._checking: asyncio.Task[None] | None = None
        self._outage = Outage(self.clock)
        self._reachability = Reachability(self.clock)
        self._is_of_node = dial is not None
        self._streams = ConnectionPool(self.clock, self.rng, self._connected, login, dial, tls, self._servers)
        self.succession = Succession(self, self._servers, self._streams, is_of_node=self._is_of_node)
        self.schema_ids = WrittenSchemaIds(
            lambda: self.succession.failovers, lambda name: self.known_topic(name) is not None
        )
        self._streams.verify = self.succession.verify
        self._from_login: MetadataResponse | None = None  # spares the first request for the brokers
        if login is not None:
            login.on_metadata = self._logged_in
        self.moved_at_s, self.uploaded_at_s = self._streams.moved_at_s, self._streams.uploaded_at_s
        self._refreshing: _Refresh | None = None
        self._cross_checking: asyncio.Task[None] | None = None
        self._last_source: Address | None = None  # of the last metadata response
        self._following_time: asyncio.Task[None] | None = None
        self._moving: asyncio.Task[None] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None  # the first to use the client; it owns all streams
        self._closing: set[asyncio.Future[None]] = set()
        # The offsets after the records of the transactions that this client has committed, until they are stable.
        self.unstable_commits: dict[TopicIdPartition, int] = {}
        self.reads_own_commits = True
        self.never_created: frozenset[str] = frozenset()  # topics that producers must not create automatically

    def use_cluster_time(self) -> None:
        """Make ``clock`` show the cluster time until ``close``, also in the timestamps of later producers."""
        if self._following_time is None:
            self.clock = self.time
            self._following_time = asyncio.create_task(self.time.follow(), name="cluster-time")

    def check_loop(self) -> asyncio.AbstractEventLoop:
        """Return the running event loop. Raises OTTLA-OTHER-LOOP if the client was first used in another one."""
        loop = asyncio._get_running_loop()
        if loop is None:
            raise OttlaError(
                "the asyncio SDK was called in a thread without an event loop.",
                code="OTTLA-OTHER-LOOP",
                hint="Call it from an async def, such as an async endpoint, or use ottla.client.sync.",
            )
        if self._loop is None:
            self._loop = loop
        elif loop is not self._loop:
            raise OttlaError(
                "this client belongs to another event loop, in which it was first used.",
                code="OTTLA-OTHER-LOOP",
                hint="Call ottla.client.connect in each loop (each asyncio.run has its own), or use ottla.client.sync.",
            )
        return loop

    def _check_not_in_test(self) -> None:
        if self.is_real_default:
            refuse_in_test()

    # --- cached metadata ---------------------------------------------------------------------------------------------

    def known_topic(self, name: str) -> TopicMetadata | None:
        """Return the topic's cached metadata, without a request."""
        return self._topics.find(name)

    @property
    def known_topics(self) -> Mapping[str, TopicMetadata]:
        """A live view of the cached topics by name. A lookup in it is faster than calling ``known_topic``."""
        return self._topics.by_name

    def topic_name(self, topic_id: TopicId) -> str:
        """Return the name of a topic for an error message, or its id if it is not cached."""
        return self._topics.name_of(topic_id) or topic_id

    def knows_topic_id(self, topic_id: TopicId) -> bool:
        return self._topics.name_of(topic_id) is not None

    def deleted_topic(self, topic_id: TopicId) -> str | None:
        """Return the name that a topic had, if metadata has shown that it was deleted."""
        return self._topics.deleted.get(topic_id)

    @property
    def new_ids(self) -> int:
        """A counter of the topic ids seen so far. While it is unchanged, no cached topic has been recreated."""
        return self._topics.new_ids

    def leader(self, topic_id: TopicId, partition: int) -> Leader | None:
        """Return the partition's newest known leader, from metadata or from ``hint``, or None."""
        return self._topics.leader(TopicIdPartition(topic_id, partition))

    def hint(self, topic_id: TopicId, partition: int, leader: BrokerId | None, epoch: LeaderEpoch | None) -> bool:
        """Cache the new leader named in an error response (KIP-951). Returns whether the cache changed."""
        if leader is None or epoch is None or leader not in self.brokers:
            return False
        is_newer = self._topics.learn_leader(TopicIdPartition(topic_id, partition), Leader(leader, epoch), epoch)
        self.changes += is_newer
        return is_newer

    def saw_index(self, metadata_index: int) -> None:
        """Note the metadata index of a change, so that all later requests reflect that change."""
        self.metadata_index = max(self.metadata_index, metadata_index)

    def is_out_of_service(self, broker: BrokerId) -> bool:
        """Return whether the cluster keeps leaderships away from this broker."""
        known = self.brokers.get(broker)
        return known is None or known.fenced or known.drained or known.degraded

    def may_read_from(self, broker: BrokerId, target: TopicIdPartition) -> bool:
        """Return whether a follower is in service and in the partition's ISR."""
        known = self._topics.find(self.topic_name(target.topic_id))
        if known is None or target.partition >= len(known.partitions) or self.is_out_of_service(broker):
            return False
        return broker in known.partitions[target.partition].isr

    # --- refreshing ---------------------------------------------------------------------------------------------------

    async def topic_within(self, timeout_s: float, name: str, *, auto_create: bool) -> TopicMetadata:
        """Return a topic's metadata as ``topic`` does, but at the timeout do not wait for the request in flight.

        Raises the last error then, or TimeoutError if there was none.
        """
        errors: list[OttlaError] = []
        try:
            async with asyncio.timeout(timeout_s):
                return await self._topic(name, auto_create, timeout_s, errors)
        except TimeoutError:
            if not errors:
                raise
        raise errors[0]

    async def topic(self, name: str, *, auto_create: bool = False, timeout_s: float = 30.0) -> TopicMetadata:
        """Return a topic's metadata, from the cache or a node. ``auto_create`` lets the node create the topic.

        Raises TopicNotFound, ConnectFailed, or another OttlaError if the name is invalid or creation fails.
        """
        return await self._topic(name, auto_create, timeout_s, [])

    async def _topic(self, name: str, auto_create: bool, timeout_s: float, last: list[OttlaError]) -> TopicMetadata:
        self.check_loop()
        started_s = self.clock.monotonic()
        attempt = 0
        while True:
            known = self._topics.find(name)
            if known is not None and known.error is ErrorCode.NONE:
                return known
            try:
                await self.refresh((name,), auto_create=auto_create)
                return self._require(name)
            except TopicNotFound as error:
                if self.clock.monotonic() - started_s > min(NOT_FOUND_TIMEOUT_S, timeout_s):
                    raise
                last[:] = [error]
            except OttlaError as error:
                if not error.retriable or self.clock.monotonic() - started_s > timeout_s:
                    raise
                last[:] = [error]
            await asyncio.sleep(backoff_s(attempt, self.rng))
            attempt += 1

    async def current_topic(self, name: str, *, timeout_s: float = 30.0) -> TopicMetadata:
        """Return a topic's metadata as ``topic`` does, but query a node even if the topic is cached.

        The topic may have been deleted and created again, which makes the cached id stale. Raises as ``topic`` does.
        """
        self.check_loop()
        if self._topics.find(name) is not None:
            with suppress(ConnectFailed):  # while no node responds, the cache is as good
                await self._refresh(frozenset((name,)), auto_create=False)
        return await self.topic(name, timeout_s=timeout_s)

    def _require(self, name: str) -> TopicMetadata:
        found = self._topics.use(name)
        if found is None:
            raise no_topic(name, "Create it, or list the existing topics.")
        if found.error is not ErrorCode.NONE:
            self.changes += 1  # the cached error is forgotten
            raise self._error_for(found.error, found.message, found.info)
        return found

    async def refresh(self, names: Iterable[str] = (), *, auto_create: bool = False) -> None:
        """Fetch the metadata of these topics from any live node, or of all cached topics.

        Concurrent refreshes of the same topics share one request, unless a change was seen since it was sent. Raises
        ConnectFailed, AuthenticationFailed, and RequestFailed for invalid names.
        """
        self.check_loop()
        wanted = frozenset(names)
        for name in wanted:
            check_topic_name(name)
        wanted = wanted or self._topics.names
        running = self._refreshing
        if running is None or not running.serves(wanted, auto_create, self.metadata_index):
            task = asyncio.create_task(self._refresh(wanted, auto_create), name="refresh-metadata")
            task.add_done_callback(retrieve_exception)
            running = self._refreshing = _Refresh(wanted, auto_create, self.metadata_index, task)
        await asyncio.shield(running.task)

    async def refresh_brokers(self) -> None:
        """Fetch only the list of brokers, however many topics are cached. Raises what ``refresh`` raises."""
        self.check_loop()
        await self._refresh(frozenset(), auto_create=False)

    def cross_check(self) -> None:
        """Soon ask another node than the last one whether the metadata has changed. Repeated calls are cheap.

        A node that cannot follow the quorum keeps naming itself as the leader, and its partitions merely seem idle.
        """
        if len(self.brokers) > 1 and (self._cross_checking is None or self._cross_checking.done()):
            self._cross_checking = asyncio.create_task(self._cross_check(), name="cross-check-metadata")

    async def _cross_check(self) -> None:
        await asyncio.sleep(CROSS_CHECK_S)
        with suppress(OttlaError):  # the next one tries again
            await self._refresh_piece((), auto_create=False, avoided=self._last_source)
            if names := self._topics.older_than(self.metadata_index):
                await self._refresh(names, auto_create=False)

    async def matching(self, pattern: str) -> tuple[str, ...]:
        """Return the names of all topics that match a regular expression, and cache their metadata.

        Raises ConnectFailed, BadPattern.
        """
        if self._refresh_failed:
            await self.refresh()  # notices if the cluster was replaced
        try:
            request = MetadataRequest(None, allow_auto_create=False, min_metadata_index=self.metadata_index)
            response = (await self.ask_any(request, timeout_s=REQUEST_TIMEOUT_S)).response
        except OttlaError:
            self._refresh_failed = True
            raise
        if isinstance(response, ErrorResponse):
            raise error_for(response.error, response.message, response.info)
        assert isinstance(response, MetadataResponse)
        names = matching(pattern, (topic.name for topic in response.topics))
        wanted = set(names)
        self._apply(msgspec.structs.replace(response, topics=tuple(t for t in response.topics if t.name in wanted)))
        return names

    async def _refresh(self, names: frozenset[str], auto_create: bool) -> None:
        for some in list(pieces(sorted(names), PIECE)) or [()]:
            await self._refresh_piece(some, auto_create)

    async def _refresh_piece(self, names: tuple[str, ...], auto_create: bool, avoided: Address | None = None) -> None:
        if names:
            await self._choose_cluster()
        while True:
            with suppress(Moved):
                await self._ask_for_metadata(MetadataRequest(names, auto_create, self.metadata_index), avoided)
                self.succession.check_successor()
                return

    async def _choose_cluster(self) -> None:
        """Decide between the sites at a new client's addresses, before a request can change one of them."""
        if self.latest is None and len(self._servers) > 1:
            await self.refresh_brokers()

    async def _ask_for_metadata(self, request: MetadataRequest, avoided: Address | None) -> None:
        self._check_not_in_test()
        timeout_s = CREATE_TIMEOUT_S if request.allow_auto_create else METADATA_TIMEOUT_S
        attempts: list[ConnectAttempt] = []
        began_s, may_choose = self.clock.monotonic(), self.latest is None and len(self._servers) > 1
        for address in self._addresses(avoided):
            try:
                if self._refresh_failed and request.min_metadata_index:
                    # A new cluster may never reach that index, and would then not respond with its id.
                    await self._send_to_address(address, MetadataRequest(()), METADATA_TIMEOUT_S)
                response = await self._send_to_address(address, request, timeout_s)
            except LoginRefused as refused:
                raise _login_failed(refused) from refused
            except Moved:
                raise
            except OttlaError as error:
                if may_choose and not attempts and self.clock.monotonic() - began_s > DEAD_SITE_S:
                    await self.succession.choose({})
                if may_choose and self.latest is not None:
                    return
                attempts.append((str(address), error))
                continue
            if isinstance(response, MetadataResponse):
                await self._accept(address, response)
                return
            assert isinstance(response, ErrorResponse)
            attempts.append((str(address), response.message))
        self._refresh_failed = True
        raise self._unreachable(attempts)

    async def _accept(self, address: Address, response: MetadataResponse) -> None:
        first, self._last_source = self.latest is None, address
        if first and response.site != NO_SITE and len(self._servers) > 1:
            await self.succession.choose({address: response})
        else:
            self._apply(response)
        if first and self.is_distant:
            self.open_ahead("main")
        elif first:
            self._leave_for_any(address)

    def _unreachable(self, attempts: list[ConnectAttempt]) -> ConnectFailed:
        """Return the error for a round in which no node has responded. Raises it if it is final."""
        if isinstance(failed := self.succession.unreachable(attempts), ClusterReplaced):
            self.is_replaced = True
            raise failed
        self._outage.goes_on(failed)
        return failed

    def _leave_for_any(self, named: Address) -> None:
        """Switch from the bootstrap node to a random one.

        If all clients bootstrap from the same node, it would otherwise keep a connection from each of them.
        """
        nodes = _live_addresses(self.brokers.values())
        chosen = nodes[self.rng.randbelow(len(nodes))] if len(nodes) > 1 else named
        if chosen != named:
            self._moving = asyncio.create_task(self._streams.move(named, chosen), name="leave-named-node")

    def _apply(self, response: MetadataResponse) -> None:
        """Merge a metadata response into the cache, keeping whatever a newer response has already supplied."""
        forgotten = self._topics.forgotten
        self._merge(response)
        if forgotten != self._topics.forgotten:
            self.forget_deleted_topics()
        self._look_for_deleted_topics()

    def replace_metadata(self, responses: Sequence[MetadataResponse]) -> None:
        """Replace all cached metadata with that of the cluster which ``succession`` has chosen."""
        self.latest, self.metadata_index = None, 0
        self._topics.clear()
        self.unstable_commits.clear()
        for response in responses:
            self._merge(response)

    def _merge(self, response: MetadataResponse) -> None:
        index = response.metadata_index
        self.saw_index(index)
        self._refresh_failed = self.is_replaced = False
        if self.latest is None or index >= self.latest.metadata_index:
            self.latest = response
            self.brokers = {broker.broker_id: broker for broker in response.brokers}
        for topic in response.topics:
            self._topics.learn(topic, index)
        self.changes += 1
        self.succession.note(self.latest)

    def forget_deleted_topics(self) -> None:
        """Drop all state of the topics that have left the cache."""
        for target in [each for each in self.unstable_commits if not self.knows_topic_id(each.topic_id)]:
            del self.unstable_commits[target]
        for user in list(self.topic_users):
            user.forget_deleted_topics()

    def _look_for_deleted_topics(self) -> None:
        count = len(self._topics.by_name)
        self._checked_count = checked = min(self._checked_count, count)
        is_checking = self._checking is not None and not self._checking.done()
        if self._loop is None or is_checking or count - checked < max(UNCHECKED_MIN, checked // 4):
            return
        self._checking = self._loop.create_task(self._check_topics(), name="check-topics")

    async def _check_topics(self) -> None:
        await asyncio.sleep(CHECK_DELAY_S)
        self._checked_count = len(self._topics.by_name)
        if names := self._topics.older_than(self.metadata_index):
            with suppress(OttlaError):  # the next check includes them
                await self._refresh(names, auto_create=False)

    # --- requests to any node ----------------------------------------------------------------------------------------

    async def ask_any(
        self, request: Request, *, timeout_s: float = 30.0, attempt_s: float | None = None
    ) -> NodeResponse:
        """Send a request to one node after another until one gives a final response, which may be an ErrorResponse.

        Raises ConnectFailed, or the last retriable error, after ``timeout_s``. If no node was ever reached, it raises
        ConnectFailed after the first round. ``attempt_s`` limits the time for one node. Make it longer for writes: a
        node may still apply an abandoned request, and thereby undo what other clients changed meanwhile.
        """
        self.check_loop()
        deadline_s = self.clock.monotonic() + timeout_s
        await self._choose_cluster()
        unsure, moves = False, self.succession.moves
        for attempt in itertools.count():
            request = self._since(moves, request)
            problems: list[ConnectAttempt] = []
            failure: OttlaError | None = None
            for address in self._addresses():
                left_s = max(0.1, deadline_s - self.clock.monotonic())
                try:
                    response = await self._send_to_address(
                        address, request, min(left_s, attempt_s or REQUEST_TIMEOUT_S)
                    )
                except LoginRefused as refused:
                    raise _login_failed(refused) from refused
                except Moved as moved:
                    failure, unsure = moved, True
                    break
                except ConnectionLost as error:
                    problems.append((str(address), error))
                    unsure |= not isinstance(error, _NotConnected)
                    continue
                if not isinstance(response, ErrorResponse) or not self._is_worth_retrying(response):
                    return NodeResponse(response, unsure)
                failure = self._error_for(response.error, response.message, response.info)
                unsure |= response.error is ErrorCode.REQUEST_TIMED_OUT
            hopeless = failure is None and self.latest is None and not unsure
            failure = failure or self._unreachable(problems)
            pause_s = backoff_s(attempt, self.rng)
            if hopeless or self.clock.monotonic() + pause_s > deadline_s:
                raise failure
            await asyncio.sleep(pause_s)
        raise AssertionError("unreachable")

    def _since(self, moves: int, request: Request) -> Request:
        """Return a request to repeat. After a move, it must not wait for a metadata index of the old cluster."""
        if moves == self.succession.moves or not hasattr(request, "min_metadata_index"):
            return request
        return msgspec.structs.replace(request, min_metadata_index=self.metadata_index)

    def _is_worth_retrying(self, response: ErrorResponse) -> bool:
        is_missing = response.error in (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID)
        if response.error.retriable and not is_missing:
            return True
        return self.succession.outlasts(error_for(response.error, response.message, response.info))

    def _error_for(self, code: ErrorCode, message: str, info: ErrorInfo | None) -> OttlaError:
        """Return the error for a node's refusal. Raises it if it names a new primary that is not followed."""
        error = error_for(code, message, info)
        if (refusal := self.succession.refusal(error)) is not None:
            raise refusal
        error.retriable |= self.succession.outlasts(error)
        return error

    async def _send_to_address(self, address: Address, request: Request, timeout_s: float) -> Response:
        """Send a request to one node. Raises ConnectionLost, which is Moved if the client has moved meanwhile."""
        moves = self.succession.moves
        try:
            response = await self._exchange(address, request, timeout_s)
        except ConnectionLost:
            if moves == self.succession.moves:
                raise
        if moves != self.succession.moves:
            raise Moved
        return response

    async def _exchange(self, address: Address, request: Request, timeout_s: float) -> Response:
        self._check_not_in_test()
        began_s = self.clock.monotonic()
        try:
            connection = await self._streams.connect(address, "control")
        except ConnectionLost as lost:
            if isinstance(lost, LoginRefused) and not self.succession.may_be_elsewhere(address):
                raise
            if not isinstance(lost, OtherCluster):
                self.succession.others.pop(address, None)
            raise _NotConnected(str(lost), info=lost.info) from lost
        if (known := self._from_login) is not None:
            self._from_login = None
            if self.latest is None and request == MetadataRequest(()):
                self.time.note(known.time_ms, began_s)
                return known
        sent_s = self.clock.monotonic()
        try:
            response = (await connection.request(request, timeout_s=timeout_s)).message
        except ConnectionLost:
            self._streams.failed(address)
            raise
        if isinstance(response, MetadataResponse):
            try:
                self.succession.check(address, response)
            except OtherCluster:
                self._streams.failed(address)
                self._streams.drop(connection)
                raise
            self.time.note(response.time_ms, sent_s)
        if isinstance(request, MetadataRequest) and _may_be_outdated(response):
            self._streams.failed(address)
        self._reachability.cluster_answered()
        return response

    def _addresses(self, avoided: Address | None = None) -> list[Address]:
        """Return all addresses to try: open connections first, nodes that failed or are out of service last.

        A hung follower delays the responses of all leaders for a while. So the latest failure comes last of all.
        """
        candidates = _live_addresses(self.brokers.values())
        candidates += [Address(b.host, b.port) for b in self.brokers.values() if b.fenced]
        candidates += self._servers
        unique = [each for each in dict.fromkeys(candidates) if not self.succession.is_elsewhere(each)]
        for index in range(len(unique) - 1, 0, -1):  # spread clients over nodes
            other = self.rng.randbelow(index + 1)
            unique[index], unique[other] = unique[other], unique[index]
        unfit = {Address(b.host, b.port) for b in self.brokers.values() if self.is_out_of_service(b.broker_id)}
        pool = self._streams

        def rank(address: Address) -> tuple[bool, bool, float, bool, bool]:
            failed_s = pool.last_failure_s(address)
            return failed_s > -math.inf, address in unfit, failed_s, address == avoided, not pool.is_open(address)

        return sorted(unique, key=rank)

    # --- streams -----------------------------------------------------------------------------------------------------

    @property
    def is_distant(self) -> bool:
        """Whether a node is so far away that saving round trips is worth connections and memory."""
        return self._streams.is_distant

    def open_ahead(self, purpose: ConnectionPurpose) -> None:
        """Begin to connect to all live brokers, if the cluster is distant."""
        self._streams.open_ahead(_live_addresses(self.brokers.values()), purpose)

    def _logged_in(self, metadata: MetadataResponse) -> None:
        if self.latest is None:
            self._from_login = metadata
            self._streams.open_ahead(_live_addresses(metadata.brokers))

    async def connection(self, broker: BrokerId, purpose: ConnectionPurpose) -> Connection:
        """Return the connection to a broker, opened if necessary. Raises ConnectionLost."""
        self.check_loop()
        self._check_not_in_test()
        endpoint = self.brokers.get(broker)
        if endpoint is None:
            raise ConnectionLost(f"broker {broker} is not known.")
        try:
            return await self._streams.connect(Address(endpoint.host, endpoint.port), purpose)
        except AddressUnreachable as error:
            if self.latest is not None and not self._is_of_node:
                self._reachability.failed(endpoint, error, self.latest)
            raise

    def open_connection(self, broker: BrokerId) -> Connection | None:
        endpoint = self.brokers[broker]
        return self._streams.find(Address(endpoint.host, endpoint.port), "main")

    def _connected(self, address: Address) -> None:
        self._outage.is_over()
        self._reachability.reached(address)

    async def authorization(self, address: Address) -> dict[str, str]:
        """Return the ``Authorization`` header for requests to a node's HTTP API. The client must be connected."""
        return await self._streams.authorization(address)

    def suspect(self, broker: BrokerId) -> None:
        """Note that this broker did not respond, so that requests go to other nodes first for a while."""
        endpoint = self.brokers.get(broker)
        if endpoint is not None:
            self._streams.failed(Address(endpoint.host, endpoint.port))

    def drop(self, connection: Connection, reason: str = "closed") -> None:
        """Close a connection that does not respond. Its open requests fail with ConnectionLost at once."""
        self._streams.drop(connection, reason)

    def note_commit(self, ends: dict[TopicIdPartition, int]) -> None:
        """Note a committed transaction's end offsets, so that ``read_committed`` offset lookups wait for them."""
        for target, end in ends.items() if self.reads_own_commits else ():
            self.unstable_commits[target] = max(end, self.unstable_commits.get(target, 0))

    @contextmanager
    def closing(self) -> Iterator[None]:
        """Make ``close`` wait up to CLOSING_S for this block, in which a consumer or queue shuts down."""
        closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._closing.add(closed)
        try:
            yield
        finally:
            self._closing.discard(closed)
            closed.set_result(None)

    async def close(self) -> None:
        """Close all connections. Idempotent. Raises OTTLA-OTHER-LOOP."""
        self.check_loop()
        try:
            if self._closing:
                await asyncio.wait(self._closing, timeout=CLOSING_S)
        finally:
            await self._disconnect()

    async def _disconnect(self) -> None:
        try:
            refreshing = None if self._refreshing is None else self._refreshing.task
            await cancel_and_wait(self._moving, self._following_time, self._checking, self._cross_checking, refreshing)
        finally:
            try:
                await self.succession.close()
            finally:
                await self._streams.close()


def _live_addresses(brokers: Iterable[BrokerEndpoint]) -> list[Address]:
    return [Address(broker.host, broker.port) for broker in brokers if not broker.fenced]


def _may_be_outdated(response: Response) -> bool:
    """Return whether the node may be behind or cut off from the quorum. It would respond the same to each retry."""
    return not isinstance(response, MetadataResponse) or response.quorum_leader is None


def _login_failed(refused: LoginRefused) -> AuthenticationFailed:
    """Convert a LoginRefused to a plain AuthenticationFailed, which callers do not retry as a lost connection."""
    return AuthenticationFailed(str(refused.args[0]), hint=refused.hint, info=refused.info)


def check_topic_name(name: str) -> None:
    """Refuse names that a node cannot decode, since it would close the connection. Raises RequestFailed.

    The node itself explains what is wrong with other invalid names.
    """
    if not isinstance(name, str):
        raise RequestFailed(ErrorCode.INVALID_TOPIC_EXCEPTION, f"a topic's name is text, not {name!r}")
    if len(name) > TOPIC_NAME_MAX or (not name.isascii() and any("\ud800" <= each <= "\udfff" for each in name)):
        message = f"{name[:50]!a}... is no valid topic name; use at most 249 of the characters a-z A-Z 0-9 . _ -"
        raise RequestFailed(ErrorCode.INVALID_TOPIC_EXCEPTION, message)


class _NotConnected(ConnectionLost):
    """No connection could be opened, so the request was certainly not applied."""
