"""The requests that list, undelete and purge the trash."""

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Literal, NamedTuple

import structlog

from ottla.common.kafka_streams import is_trimmed_by_reader
from ottla.common.messages import some_of
from ottla.common.scheduling import in_turns
from ottla.common.tasks import cancel_and_wait
from ottla.log.directory.trash import Kind
from ottla.log.model import BrokerId, Offset
from ottla.protocol.backups import DeletionsListed, ListDeletionsRequest, Purged, PurgeRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import INTERNAL_TOPICS, PIECE, pieces
from ottla.protocol.trash import (
    CopiesDescribed,
    DescribeCopiesRequest,
    ListTrashRequest,
    PurgeTrashRequest,
    TrashItem,
    TrashListed,
    TrashPurged,
    UndeleteMark,
    UndeleteProgress,
    UndeleteRequest,
)
from ottla.raft.metadata.commands import NoteRemovals, PurgeTrash
from ottla.raft.metadata.image import Topic, TrashEntry
from ottla.raft.metadata.trash_decisions import kept_ms, protection_error, stamped, trash_retention_ms

from ..errors import ApiError
from ..replication.replica import Replica
from ..security.audit import Audit
from ..trash.keeper import TrashManager
from ..trash.plan import LogPlan
from ..trash.undelete import Survey, TrashCluster, Undelete
from .controller_client import ControllerClient

log = structlog.get_logger(__name__)

POLL_S = 0.5
RUNNING_MAX, RESULTS_KEPT = 8, 100


class _Job(NamedTuple):
    request: UndeleteRequest
    undelete: Undelete
    task: asyncio.Task[UndeleteProgress | ApiError]


class TrashApi:
    """Handles the requests of the trash. An undelete continues on this node when its client is gone."""

    def __init__(self, cluster: TrashCluster, controller: ControllerClient, keeper: TrashManager, audit: Audit) -> None:
        self._audit = audit
        self._cluster, self._manager, self._controller, self.keeper = cluster, cluster.manager, controller, keeper
        self._jobs: dict[tuple[str, str, bool], _Job] = {}

    async def note_trims(self, trims: Sequence[tuple[Replica, Offset]]) -> None:
        """Add the records below these offsets to the trash, except in routine trims. Raises ApiError."""
        image, ranges = self._manager.image, []
        for replica, end in trims:
            topic, start = image.topic_by_id(replica.topic_id), replica.log.log_start_offset
            if topic is None or is_trimmed_by_reader(topic.name, image.topics) or topic.name in INTERNAL_TOPICS:
                continue
            if start < end and trash_retention_ms(image, topic.configs) and not replica.log.config.is_restoring:
                ranges.append((replica.topic_id, replica.partition, int(start), int(end)))
        for some in pieces(ranges, PIECE):
            await self._cluster.decide(NoteRemovals(is_trim=True, ranges=some))

    async def note_skips(self, topics: Sequence[Topic], *, validate_only: bool) -> None:
        """Add the jobs that a queue is about to skip, and thus to delete, to the trash. Raises ApiError."""
        for topic in topics:
            if reason := protection_error(topic, "a queue in its retention.groups cannot give up unfinished jobs"):
                raise ApiError(ErrorCode.POLICY_VIOLATION, reason)
        kept = [each.topic_id for each in topics if trash_retention_ms(self._manager.image, each.configs)]
        for some in () if validate_only else pieces(kept, PIECE):
            await self._cluster.decide(NoteRemovals(is_trim=False, ranges=(), lowered=some))

    async def list_items(self, request: ListTrashRequest) -> TrashListed:
        await self._controller.try_catch_up()
        image, items = self._manager.image, list[TrashItem]()
        entries = [it for it in image.trash.values() if request.topic in ("", it.topic.name, it.topic.topic_id)]
        for piece in pieces(entries, PIECE):
            survey = await self._cluster.survey([each.topic.topic_id for each in piece])
            async for some in in_turns(piece, 50):
                items += (item for each in some for item in _items(survey, stamped(each, self._manager.clock.now_ms())))
        items.sort(key=lambda each: (-each.time_ms, each.name))
        retention_ms = trash_retention_ms(image, {})
        full = (await self._cluster.survey([])).full if request.with_full_nodes and retention_ms else ()
        return TrashListed(tuple(items), retention_ms, tuple(full))

    async def describe_copies(self, request: DescribeCopiesRequest) -> CopiesDescribed:
        if not await self._controller.reaches(request.metadata_index):
            raise ApiError(ErrorCode.REQUEST_TIMED_OUT, "this node does not have the newest metadata")
        return await self.keeper.describe(request.topic_ids)

    async def undelete(self, request: UndeleteRequest) -> UndeleteProgress:
        """Start or resume an undelete unless it runs here, and return its progress. Raises ApiError."""
        if (job := self._job(request)) is None:
            await self._controller.catch_up()
            if (job := self._job(request) or self._start(request)) is None:
                unknown = ("the node that knew which records are missing has failed",)
                return UndeleteProgress(
                    request.name, request.new_id, is_done=True, missing=unknown if request.skips_missing else ()
                )
        await asyncio.wait([job.task], timeout=POLL_S)
        if not job.task.done() or job.task.cancelled():
            return job.undelete.progress()
        if isinstance(result := job.task.result(), ApiError):
            raise ApiError(result.error, str(result), info=result.info)
        return result

    def _job(self, request: UndeleteRequest) -> _Job | None:
        job = self._jobs.get(key := (request.name, request.topic_id, request.is_trimmed))
        if job is not None and not job.task.done():
            job = self._jobs[key] = job._replace(request=request)  # the newest caller gets the result
        return job if job is not None and job.request.change_id == request.change_id else None

    def _start(self, request: UndeleteRequest) -> _Job | None:
        """Returns None if another node has finished what the caller began there."""
        image = self._manager.image
        present, entry = image.topics.get(request.name), image.trash.get(request.topic_id)
        if present is not None and present.topic_id == request.new_id and UndeleteMark.of(present.configs) is None:
            return None
        if entry is None or not (entry.removals if request.is_trimmed else entry.deleted_ms is not None):
            raise ApiError(ErrorCode.POLICY_VIOLATION, "these records have left the trash")
        ended = [key for key, each in self._jobs.items() if each.task.done()]
        if len(self._jobs) - len(ended) >= RUNNING_MAX:
            raise ApiError(
                ErrorCode.POLICY_VIOLATION, f"this node runs {RUNNING_MAX} undeletes already. Try again later"
            )
        for key in ended[:-RESULTS_KEPT]:
            del self._jobs[key]
        undelete = Undelete(self._cluster, entry, request)
        job = _Job(request, undelete, asyncio.create_task(_logged(undelete, request.name), name="undelete"))
        job.task.add_done_callback(partial(self._audit_undelete, request, entry.topic.name))
        self._jobs[request.name, request.topic_id, request.is_trimmed] = job
        return job

    def _audit_undelete(
        self, request: UndeleteRequest, old_name: str, task: asyncio.Task[UndeleteProgress | ApiError]
    ) -> None:
        """Audit a finished undelete once, for the client that began it, however often that has polled."""
        if not task.cancelled() and isinstance(done := task.result(), UndeleteProgress):
            detail = f"{'trimmed ' * request.is_trimmed}offsets={done.total}{' incomplete' * bool(done.missing)}"
            old, new = {"name": old_name, "id": request.topic_id}, {"name": done.name, "id": done.topic_id}
            self._audit.changed("undelete", f"topic:{old_name}", detail, old, new)

    async def purge(self, request: PurgeTrashRequest) -> TrashPurged:
        """Take records out of the trash, and delete the remote parts of a deleted topic. Raises ApiError."""
        await self._controller.catch_up()
        image, local = self._manager.image, self._manager.local
        entry = image.trash.get(request.topic_id)
        if (entry.topic.name if entry else image.topic_names.get(request.topic_id, request.name)) != request.name:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"{request.topic_id} is not an id of {request.name}")
        if image.remote.store_id and request.topic_id not in image.topic_names and not request.partitions:
            for each in (await self._cluster.ask(local, ListDeletionsRequest(), DeletionsListed)).deletions:
                if (each.note.topic, each.note.folder.split("/")[1]) == (request.name, request.topic_id):
                    await self._cluster.ask(local, PurgeRequest(each.name, is_forced=False), Purged)
        await self._cluster.decide(PurgeTrash(request.topic_id, request.partitions))
        return TrashPurged()

    async def stop(self) -> None:
        await cancel_and_wait(*(each.task for each in self._jobs.values()))


async def _logged(undelete: Undelete, name: str) -> UndeleteProgress | ApiError:
    try:
        result = await undelete.run()
    except ApiError as error:
        log.warning("undelete.failed", topic=name, problem=str(error))
        return error
    write = log.warning if result.missing or result.warnings else log.info
    write("undelete.done", topic=name, offsets=result.total, missing=[*result.missing, *result.warnings])
    return result


def _items(survey: Survey, entry: TrashEntry) -> Iterator[TrashItem]:
    name, topic_id, retention_ms = entry.topic.name, entry.topic.topic_id, kept_ms(survey.image, entry)
    kinds: dict[Literal["deleted", "trimmed", "retention"], list[int]] = {
        "deleted": [] if entry.deleted_ms is None else [entry.deleted_ms],
        "trimmed" if all(it.is_trim for it in entry.removals) else "retention": [it.time_ms for it in entry.removals],
    }
    for reason, times in kinds.items():
        if times:
            plans = survey.plans(entry, is_trimmed=reason != "deleted")
            copies = (it for number in range(len(plans)) for _, it in survey.copies.get((topic_id, number), ()))
            size = sum(it.size_bytes for it in copies if (it.kind == Kind.PART) == (reason != "deleted"))
            silent = [[it for it in state.replicas if it in survey.absent] for state in survey.topic(entry).partitions]
            nodes = tuple(sorted({node for some in silent for node in some}))
            problem = _problem(name, plans, silent)
            lacks_records = any(plan.doubt and some for plan, some in zip(plans, silent, strict=True))
            about = name, topic_id, reason, max(times), min(times) + retention_ms, len(plans)
            yield TrashItem(*about, sum(it.end - it.start for it in plans), size, problem, nodes, lacks_records)


def _problem(name: str, plans: Sequence[LogPlan], silent: Sequence[Sequence[BrokerId]]) -> str:
    """Say what an undelete would lack now. Records are not lost while a silent node may have them."""
    lost, unknown, nodes = list[str](), list[str](), set[BrokerId]()
    for number, plan in enumerate(plans):
        if (problems := plan.problems(f"{name}-{number}")) and silent[number]:
            unknown.append(f"{name}-{number}")
            nodes.update(silent[number])
        else:
            lost += problems
    if unknown:
        who = f"{some_of([f'n{node}' for node in sorted(nodes)])} {'does' if len(nodes) == 1 else 'do'} not respond"
        lost.insert(0, f"{who}, so the records of {some_of(unknown)} are unknown")
    return some_of(lost) if lost else ""
