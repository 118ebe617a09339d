"""Queues over HTTP: send jobs, lease some, and acknowledge them from any process and at any node."""

from collections.abc import Awaitable, Callable, Mapping
from shlex import quote
from typing import Annotated, Any, cast

import msgspec
from aiohttp import web

from ottla.client.administration.queues import PAUSED, describe_unstarted_queue, queue_document
from ottla.client.client import Client
from ottla.client.cluster.delays import check_delay
from ottla.client.consume.reader import Decoding, decoded
from ottla.client.errors import OttlaError
from ottla.client.produce.options import with_delivery
from ottla.client.producer import Producer
from ottla.client.queue.job import AcquiredJob, Lock
from ottla.client.queue.leasing import LeaseAcknowledgement, LeaseManager
from ottla.client.schemas.labelled import Labelled
from ottla.common.clock import Clock
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import ACK, GIVE_BACK, REJECT, RENEW, retry_type
from ottla.protocol.offsets import EARLIEST
from ottla.protocol.schemas import id_in

from ..api.queue_defaults import START, automatic_configs
from .authentication import current_caller
from .groups import takes_no_parameters
from .memory import parse_body, read_body
from .middleware import count_errors
from .problem import invalid_request, json_response, problem_for
from .produce import position, refuse_other_types, send_records, with_warning
from .record_encoding import encode_records, formats_of
from .record_json import Posted, RecordBody, decode_json, read_records, show_record
from .traffic import note_read

LEASES_MAX = 1_000
WAIT_S_MAX = 60.0
QUOTED_KEY = (
    "a key without a type would be stored as JSON, with its quotes, so it would share no order, limit or pause with "
    "the same string from other clients"
)
KEY_TYPE_HINT = 'Give the key "type": "STRING", or "type": "JSON" to keep the quotes that its earlier jobs have.'
DelaySeconds = Annotated[float, msgspec.Meta(ge=0, le=2_000_000)]


class JobBody(RecordBody, forbid_unknown_fields=True):
    """A job to send: a record, and optionally a delay in seconds before it is delivered."""

    delay_s: Annotated[float, msgspec.Meta(ge=0, le=1e9)] | None = None


class LeaseBody(msgspec.Struct, forbid_unknown_fields=True):
    """A request to lease up to ``limit`` jobs, which waits up to ``wait_s`` if none is available."""

    limit: Annotated[int, msgspec.Meta(ge=1, le=LEASES_MAX)] = 1
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=WAIT_S_MAX)] = 0.0


class RetriedJob(msgspec.Struct, forbid_unknown_fields=True):
    """A job that is retried later. If ``counts`` is false, the failed delivery does not count as an attempt.

    With ``whole_key``, all other jobs with its key wait for the delay too.
    """

    lease: str
    delay_s: DelaySeconds | None = None
    reason: str = ""
    counts: bool = True
    whole_key: bool = False


class RejectedJob(msgspec.Struct, forbid_unknown_fields=True):
    """A job that is rejected permanently."""

    lease: str
    reason: str = ""


Leases = Annotated[list[str], msgspec.Meta(max_length=LEASES_MAX)]


class SettleBody(msgspec.Struct, forbid_unknown_fields=True):
    """A worker's acknowledgements of its jobs."""

    ack: Leases = []
    retry: Annotated[list[RetriedJob | str], msgspec.Meta(max_length=LEASES_MAX)] = []
    reject: Annotated[list[RejectedJob | str], msgspec.Meta(max_length=LEASES_MAX)] = []
    renew: Leases = []


class QueueHandlers:
    """The handlers of the requests about queues.

    ``client`` returns a client that acts in the caller's name, and ``producer`` its producer. ``group_configs``
    returns the configs that are set on a group.
    """

    def __init__(
        self,
        client: Callable[[], Awaitable[Client]],
        producer: Callable[[], Awaitable[Producer]],
        clock: Clock,
        group_configs: Callable[[str], Mapping[str, str]],
    ) -> None:
        self._group_configs = group_configs
        self._client = client
        self._producer = producer
        self._clock = clock
        self._leasing: LeaseManager | None = None

    async def _leases(self) -> LeaseManager:
        if self._leasing is None:
            self._leasing = LeaseManager((await self._client()).cluster)
        return self._leasing

    async def put(self, request: web.Request) -> web.Response:
        """Append the jobs in the body to the queue's topic, and return the partition and offset of each."""
        if (refused := refuse_other_types(request)) is not None:
            return refused
        try:
            given = await parse_body(request, _read_jobs)
        except ValueError as error:
            return invalid_request(f"the body is not a job: {error}")
        producer, topic = await self._producer(), request.match_info["topic"]
        records, of_schema = await encode_records(await self._client(), topic, given)
        for at, (each, record) in enumerate(zip(given, records, strict=True)):
            job = cast("JobBody", each.body)
            if job.key is not None and job.key.type is msgspec.UNSET and (record.key or b"").startswith(b'"'):
                return invalid_request(QUOTED_KEY, hint=KEY_TYPE_HINT)
            if job.delay_s is not None:
                headers: Any = with_delivery(record.headers, job.delay_s, None, self._clock)
                records[at] = record._replace(headers=headers)
        results = await send_records(producer, topic, records)
        for result in results:
            if isinstance(result, OttlaError):
                raise result
        shown = [position(result) for result in results]
        return json_response([with_warning(shown[0], of_schema), *shown[1:]])

    async def lease(self, request: web.Request) -> web.Response:
        """Lease jobs to the caller, who holds them until it acknowledges them or the leases expire."""
        if (refused := refuse_other_types(request)) is not None:
            return refused
        try:
            body = decode_json(await read_body(request) or b"{}", LeaseBody)
        except ValueError as error:
            hint = 'Send {"limit": 10, "wait_s": 20}.'
            return invalid_request(f"the body is wrong: {error}", hint=hint)
        topic, group = request.match_info["topic"], request.match_info["group"]
        leases = await self._leases()
        warnings: list[str] = []
        found = await leases.take(topic, group, body.limit, body.wait_s, current_caller().host, warnings.append)
        note_read(topic, [job.record for job in found])
        if found and (request.transport is None or request.transport.is_closing()):
            await leases.settle(topic, group, [LeaseAcknowledgement(job.lock, GIVE_BACK) for job in found])
        found = await _with_schemas(await self._client(), topic, found)
        now_s = self._clock.monotonic()
        return json_response(with_warning({"jobs": [_show(job, now_s) for job in found]}, " ".join(warnings)))

    async def acknowledge(self, request: web.Request) -> web.Response:
        """Apply a worker's acknowledgements, and return the leases that had already ended."""
        if (refused := refuse_other_types(request)) is not None:
            return refused
        try:
            acknowledgements = _acknowledgements(decode_json(await read_body(request), SettleBody))
        except ValueError as error:
            hint = 'Send {"ack": ["3.17.2.19b4c0f1e2a"]}, or retry, reject, renew.'
            return invalid_request(f"the body is wrong: {error}", hint=hint)
        if delay_ms := max((each.delay_ms or 0 for each in acknowledgements), default=0):
            cluster = (await self._client()).cluster
            await cluster.topic(request.match_info["topic"])  # the lease may be from another node
            check_delay(cluster, request.match_info["topic"], delay_ms)
        lost, refusal = await (await self._leases()).settle(
            request.match_info["topic"], request.match_info["group"], acknowledgements, current_caller().host
        )
        if refusal is not None:
            return problem_for(refusal, lost=[str(lock) for lock in lost])
        count_errors(["INVALID_RECORD_STATE"] * len(lost))
        return json_response({"lost": [str(lock) for lock in lost]})

    async def show(self, request: web.Request) -> web.Response:
        """Return the job counts of a queue, which an autoscaler needs even before the first worker."""
        if request.query:
            return takes_no_parameters(request)
        client, topic, group = await self._client(), request.match_info["topic"], request.match_info["group"]
        try:
            found = await client.admin.describe_queue(topic, group)
        except OttlaError as error:
            if error.code != ErrorCode.GROUP_ID_NOT_FOUND.stable_code:
                raise
            configs = self._group_configs(group)
            if START not in configs or START in automatic_configs(configs):  # a misspelled group's backlog never ends
                error.hint = (
                    f"To count jobs before the first worker: ottla queue set -g {quote(group)} --start {EARLIEST}"
                )
                raise
            found = await describe_unstarted_queue(client.cluster, topic, group, configs[START])
        is_paused = topic in self._group_configs(group).get(PAUSED, "").split(",")
        return json_response(queue_document(found, self._clock.now_ms()) | {"paused": is_paused})


async def _with_schemas(client: Client, topic: str, jobs: list[AcquiredJob]) -> list[AcquiredJob]:
    """Label the keys and values with their schemas. Jobs without a schema id need no lookup, which would delay them."""
    keys, values = [job.record.key for job in jobs], [job.record.value for job in jobs]
    if not any(map(id_in, filter(None, keys + values))):
        return jobs
    codec = Labelled(formats_of(client), is_raw=True)
    decoding = Decoding(codec.bound(client.cluster, "key"), codec.bound(client.cluster, "value"))
    await decoding.learn(keys, values, topic)
    return [job._replace(record=decoded(decoding, job.record) or job.record) for job in jobs]


def _read_jobs(body: bytes) -> list[Posted]:
    if not (jobs := read_records(body, JobBody, "jobs")):
        raise ValueError("it is empty")
    return jobs


def _acknowledgements(body: SettleBody) -> list[LeaseAcknowledgement]:
    acknowledgements = [LeaseAcknowledgement(Lock.parse(lease), ACK) for lease in body.ack]
    for retried in body.retry:
        given = RetriedJob(retried) if isinstance(retried, str) else retried
        delay_ms = None if given.delay_s is None else int(given.delay_s * 1000)
        how = retry_type(counts=given.counts, whole_key=given.whole_key)
        acknowledgements.append(LeaseAcknowledgement(Lock.parse(given.lease), how, delay_ms, given.reason))
    for rejected in body.reject:
        refused = RejectedJob(rejected) if isinstance(rejected, str) else rejected
        acknowledgements.append(LeaseAcknowledgement(Lock.parse(refused.lease), REJECT, None, refused.reason))
    return acknowledgements + [LeaseAcknowledgement(Lock.parse(lease), RENEW) for lease in body.renew]


def _show(job: AcquiredJob, now_s: float) -> dict[str, Any]:
    lock_s = round(max(0.0, job.until_s - now_s), 3)
    about = {"lease": str(job.lock), "attempt": job.attempt, "last_attempt": job.is_last, "lock_s": lock_s}
    return {**about, **show_record(job.record)}
