"""Serves queue workers that use HTTP: one request leases jobs, and a later request to any node settles them."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from ottla.common.tasks import wait_at_most
from ottla.log.model import TopicId
from ottla.protocol.jobs import GIVE_BACK, RENEW, OpenQueueRequest, OpenQueueResponse

from ..cluster.coordinator import GroupCoordinatorClient
from ..cluster.metadata import Cluster
from ..cluster.tasks import TaskSupervisor
from ..errors import LockLost, OttlaError, error_for
from .job import AcquiredJob, Lock, QueueTopic
from .job_fetcher import RENEWAL_FORBIDDEN, AcknowledgementSender, JobFetcher
from .membership import ShareMembership

OPEN_TIMEOUT_S = 10.0
GIVE_BACK_S = 5.0
HEARTBEAT_S = 1.0
"""How long the response to a renewal waits for the group's coordinator."""
WAIT_S_MIN = 0.25
"""The shortest wait for jobs. Even with a wait of 0 all leaders are asked, and some may have to load the queue."""
OPENED_MAX = 10_000
CLIENT_ID = "ottla-http"


class LeaseAcknowledgement(NamedTuple):
    """An HTTP worker's acknowledgement of a leased job. ``how`` is its type, such as "ack" or "renew"."""

    lock: Lock
    how: str
    delay_ms: int | None = None
    reason: str = ""


class LeaseManager:
    """Acquires and settles jobs on behalf of workers that use HTTP. It never renews a lock by itself.

    Such workers have no session. So all workers on one ``host`` count as one group member for each topic, whichever
    node they use. Their requests for jobs and their renewals serve as that member's heartbeats.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._opened: dict[tuple[str, TopicId, str], ShareMembership] = {}

    async def take(
        self,
        topic: str,
        group: str,
        limit: int,
        wait_s: float,
        host: str = "",
        warn: Callable[[str], None] | None = None,
    ) -> list[AcquiredJob]:
        """Return up to ``limit`` jobs. If there are none, wait up to ``wait_s`` for some. Raises OttlaError."""
        topic_id, membership = await self._open(topic, group, host)
        acquired: list[AcquiredJob] = []
        failures: list[OttlaError] = []
        changed = asyncio.Event()

        def arrived(jobs: list[AcquiredJob]) -> None:
            acquired.extend(jobs)
            changed.set()

        def failed(error: OttlaError) -> None:
            failures.append(error)
            changed.set()

        fetcher = JobFetcher(
            self._cluster,
            (QueueTopic(topic, topic_id),),
            group,
            membership.member_id,
            wanted=lambda: 0 if changed.is_set() else limit,
            arrived=arrived,
            failed=failed,
            lost_group=lambda: failed(self._lost(topic_id, group, host)),
            warn=warn,
        )
        # The wait may be longer than a session.
        heartbeats = asyncio.create_task(membership.keep(), name="ottla-queue-heartbeats")
        try:
            fetcher.wake()
            await wait_at_most(max(wait_s, WAIT_S_MIN), changed.wait())
            await fetcher.finish()
        except asyncio.CancelledError:
            with suppress(OttlaError):  # or else the jobs stay locked, and lose an attempt
                await wait_at_most(GIVE_BACK_S, self._give_back(topic, group, fetcher, acquired))
            raise
        finally:
            heartbeats.cancel()
            await fetcher.close()
        if failures and not acquired:
            raise failures[0]
        return acquired

    async def _give_back(self, topic: str, group: str, fetcher: JobFetcher, acquired: list[AcquiredJob]) -> None:
        await fetcher.finish()
        if acquired:
            await self.settle(topic, group, [LeaseAcknowledgement(job.lock, GIVE_BACK) for job in acquired])

    def forget_deleted_topics(self) -> None:
        self._opened = {key: each for key, each in self._opened.items() if self._cluster.knows_topic_id(key[1])}

    def _lost(self, topic_id: TopicId, group: str, host: str) -> OttlaError:
        self._opened.pop((group, topic_id, host), None)
        return OttlaError("the group has just been changed.", code="OTTLA-GROUP-ID-NOT-FOUND", retriable=True)

    async def _open(self, topic: str, group: str, host: str) -> tuple[TopicId, ShareMembership]:
        """Open the queue at the coordinator on first use, and send a heartbeat if one is due. Raises OttlaError."""
        known = await self._cluster.topic(topic, timeout_s=OPEN_TIMEOUT_S)
        assert known.topic_id is not None
        if (membership := self._opened.get((group, known.topic_id, host))) is None:
            request = OpenQueueRequest(group, (topic,))
            coordinator = GroupCoordinatorClient(self._cluster, group)
            response = await coordinator.retry_forever(request, OpenQueueResponse, timeout_s=OPEN_TIMEOUT_S)
            if response.error:
                raise error_for(response.error, response.message, response.info)
            member_id = f"http-{host[:45]}-{topic}"
            membership = ShareMembership(self._cluster, group, (topic,), member_id, CLIENT_ID, host)
            self._opened[group, known.topic_id, host] = membership
            self._cluster.topic_users.add(self)
            if len(self._opened) > OPENED_MAX:
                del self._opened[next(iter(self._opened))]
        await membership.heartbeat()
        if membership.not_primary is not None:
            raise membership.not_primary
        return known.topic_id, membership

    async def settle(
        self, topic: str, group: str, acknowledgements: Sequence[LeaseAcknowledgement], host: str | None = None
    ) -> tuple[list[Lock], OttlaError | None]:
        """Send acknowledgements, and wait for their outcomes. Raises OttlaError.

        Returns the locks that were already lost, and an error if the group forbids a requested renewal, or else None.
        """
        known = await self._cluster.topic(topic, timeout_s=OPEN_TIMEOUT_S)
        assert known.topic_id is not None
        sending = _Sending(self._cluster, group, QueueTopic(topic, known.topic_id))
        try:
            lost, refusal = await sending.send(acknowledgements)
        finally:
            await sending.jobs.close()
        renewed = {each.lock for each in acknowledgements if each.how == RENEW}.difference(lost)
        if host is not None and renewed and refusal is None:
            with suppress(OttlaError):
                await wait_at_most(HEARTBEAT_S, self._open(topic, group, host))
        return lost, refusal


class _Sending:
    """Sends the acknowledgements of one request."""

    def __init__(self, cluster: Cluster, group: str, topic: QueueTopic) -> None:
        self._scheduled = False
        self.jobs = TaskSupervisor(self._wake)
        self._ack_sender = AcknowledgementSender(cluster, group, topic, self._wake, self.jobs)

    def _wake(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._scheduled = False
        self._ack_sender.flush()

    async def send(self, acknowledgements: Iterable[LeaseAcknowledgement]) -> tuple[list[Lock], OttlaError | None]:
        pending = [
            (lock, self._ack_sender.acknowledge_and_wait(lock, how, delay_ms=delay_ms, reason=reason))
            for lock, how, delay_ms, reason in acknowledgements
        ]
        responses = await asyncio.gather(*(response for _, response in pending), return_exceptions=True)
        lost: list[Lock] = []
        refusal: OttlaError | None = None
        for (lock, _), response in zip(pending, responses, strict=True):
            if isinstance(response, LockLost):
                lost.append(lock)
            elif isinstance(response, OttlaError) and response.code == RENEWAL_FORBIDDEN:
                refusal = refusal or response
            elif response is not None:
                raise response
        return lost, refusal
