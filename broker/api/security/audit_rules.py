"""The audit rules of requests that change something without a metadata command.

A rule runs before the handler, and reads the old values. It returns a function that writes the lines once the handler
has ended, or None if this request needs no line. That function gets None instead of a response if the handler was
cancelled, as when its client disconnects. The outcome is then ``unknown``, as after a timeout: the change may have
happened, and the line of a retry would no longer have the old values.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Protocol, cast

from ottla.common.connect_topics import connector_resource
from ottla.common.kafka_streams import is_trimmed_by_reader
from ottla.common.scheduling import in_turns
from ottla.log.model import TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.requests import Response
from ottla.protocol.share_groups import DescribeShareOffsetsRequest, DescribeShareOffsetsResponse

from ...security.audit import NO_VALUES, AuditedChange, Values
from ..handlers import Call

Finish = Callable[[Response | None], None]
AuditRule = Callable[[Call], Awaitable[Finish | None]]
Offsets = Mapping[tuple[str, int], int | None]

_UNCERTAIN = (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.NOT_COORDINATOR)
OLD_STARTS_S = 2.0
"""A change of a queue waits at most this long for the old start offsets, which other nodes have."""


def _outcome(result: object) -> str | None:
    """Return the outcome of a response or of one of its elements, or None if it is a refusal."""
    error = getattr(result, "error", ErrorCode.NONE)
    return "unknown" if result is None or error in _UNCERTAIN else None if error else "done"


def _write(call: Call, result: object, change: AuditedChange) -> None:
    if (outcome := _outcome(result)) is not None:
        call.api.security_log.audit.add(call.sender, outcome, change)


def _line(
    call: Call, operation: str, resource: str, detail: str = "", old: Values = NO_VALUES, new: Values = NO_VALUES
) -> Finish:
    return lambda response: _write(call, response, AuditedChange(operation, resource, detail, old, new))


def _topic(call: Call) -> str:
    return str(call.api.manager.image.topic_names.get(call.request.topic_id, call.request.topic_id))


def line(operation: str, resource: str, detail: str = "") -> AuditRule:
    """Return a rule for one line. The texts may have the request's fields in braces; ``topic`` also resolves an id."""

    async def rule(call: Call) -> Finish:
        fields = {name: getattr(call.request, name) for name in call.request.__struct_fields__}
        if "topic_id" in fields:
            fields["topic"] = _topic(call)
        return _line(call, operation, resource.format_map(fields), detail.format_map(fields))

    return rule


# --- records ----------------------------------------------------------------------------------------------------------


async def trim(call: Call) -> Finish:
    """Audit the log start offsets that a request raises. Streams and mirrors trim all day, and get one line a day."""
    manager, audit = call.api.manager, call.api.security_log.audit
    found = (manager.find(TopicIdPartition(each.topic_id, each.partition)) for each in call.request.partitions)
    before = [(index, it, it.log.log_start_offset) for index, it in enumerate(found) if it is not None]

    def finish(response: Response | None) -> None:
        topics: dict[tuple[str, bool], tuple[dict[object, int], dict[object, int]]] = {}
        results = getattr(response, "partitions", ())
        for index, replica, start in before:
            is_refused = results and results[index].error and not results[index].error.retriable
            if not is_refused and replica.log.log_start_offset > start:
                name = replica.name.topic
                is_restored_or_mirrored = replica.log.config.is_restoring or bool(
                    (it := manager.image.topics.get(name)) and it.mirror_writer
                )
                is_routine = is_restored_or_mirrored or is_trimmed_by_reader(name, manager.image.topics)
                old, new = topics.setdefault((name, is_routine), ({}, {}))
                old[replica.name], new[replica.name] = start, replica.log.log_start_offset
        for (name, is_routine), (old, new) in topics.items():
            if not is_routine or audit.is_first_today(call.sender, name):
                audit.changed("trim", f"topic:{name}", "logged once a day" if is_routine else "", old, new)

    return finish


async def purge_trash(call: Call) -> Finish:
    """Audit a purge of the trash."""
    request = call.request
    old = {(request.name, number): "trimmed records" for number in request.partitions}
    return _line(call, "purge", f"topic:{request.name}", f"id={request.topic_id}", old)


async def take_over_transaction(call: Call) -> Finish | None:
    """Audit the abort of an open transaction by another client than its producer."""
    name, transactions = call.request.transactional_id, call.api.transactions
    if call.request.producer_id is not None or (epoch := transactions.open_epoch(name)) is None:
        return None

    def finish(response: Response | None) -> None:
        if transactions.open_epoch(name) != epoch:  # the response asks for a retry until the markers are written
            call.api.security_log.audit.changed("abort", f"transactional-id:{name}", f"epoch={epoch}")

    return finish


# --- groups and queues ------------------------------------------------------------------------------------------------

FORWARD_COMMITS, QUIET_S = 3, 600.0
CommitCounts = dict[tuple[str, str, int], tuple[int, float]]
"""By group, topic and partition: a connection's commits since its last pause of QUIET_S, and the last one's time."""


class _KafkaSender(Protocol):
    commit_counts: CommitCounts


def _is_consuming(call: Call, old: Offsets, new: Offsets) -> bool:
    """Return whether a Kafka client's commit looks like one of a consumer that assigns its own partitions.

    Such a consumer sends the same request as a tool that resets offsets. But it keeps committing on one connection, and
    does not go back. So only its first FORWARD_COMMITS in each partition are audited.
    """
    counts, now_s = cast(_KafkaSender, call.sender).commit_counts, call.api.manager.clock.monotonic()
    is_consuming = True
    for key, offset in new.items():
        count, last_s = counts.get(where := (call.request.group_id, *key), (0, now_s))
        count = (count if now_s - last_s < QUIET_S else 0) + (offset != old[key])
        counts[where] = count, now_s
        if offset != old[key] and (count <= FORWARD_COMMITS or (offset or 0) < (old[key] or 0)):
            is_consuming = False
    return is_consuming


def _committed(call: Call, partitions: Iterable[Any]) -> Offsets | None:
    if (stored := call.api.groups.committed(call.request.group_id)) is None:
        return None
    keys = ((each.topic, each.partition) for each in partitions)
    return {key: stored[key].offset if key in stored else None for key in keys}


async def _queue_starts(call: Call, group_id: str) -> Offsets:
    with suppress(TimeoutError):
        async with asyncio.timeout(OLD_STARTS_S):
            found = await call.api.groups.handle(DescribeShareOffsetsRequest(group_id))
            assert isinstance(found, DescribeShareOffsetsResponse)
            return {(each.topic, each.partition): each.start for each in found.partitions}
    return {}


def _of_offsets(call: Call, operation: str, old: Offsets, new: Offsets, *, may_be_consumer: bool = False) -> Finish:
    """Return the function that audits a change of a group's offsets, without the partitions that were refused."""

    def finish(response: Response | None) -> None:
        failed = [each for each in getattr(response, "partitions", ()) if each.error]
        was, now = dict(old), dict(new)
        for each in failed:
            if _outcome(each) is None:
                was.pop((each.topic, each.partition), None)
                now.pop((each.topic, each.partition), None)
        if (failed and not was) or not _outcome(response) or (may_be_consumer and _is_consuming(call, was, now)):
            return
        change = AuditedChange(operation, f"group:{call.request.group_id}", "", was, now)
        _write(call, next(filter(_outcome, failed), response), change)

    return finish


def commit_rule(call: Call) -> Finish | None:
    """Audit a commit from outside the group as a seek. It does not wait, so that the fast path can use it too."""
    request = call.request
    if request.member_id or request.transaction is not None or not (old := _committed(call, request.partitions)):
        return None
    new = {(each.topic, each.partition): each.offset for each in request.partitions}
    sender = call.sender  # "adminclient" begins the default client id of Java's tools
    may_be_consumer = sender is not None and sender.port == "kafka" and not sender.program.startswith("adminclient")
    return _of_offsets(call, "seek", old, new, may_be_consumer=may_be_consumer)


async def commit(call: Call) -> Finish | None:
    """Apply ``commit_rule``."""
    return commit_rule(call)


async def delete_offsets(call: Call) -> Finish | None:
    """Audit the removal of committed offsets."""
    old = _committed(call, call.request.partitions)
    return _of_offsets(call, "delete-offsets", old, {}) if old else None


async def undo_offsets(call: Call) -> Finish | None:
    """Audit the undo of a reset as a seek."""
    old = _committed(call, call.request.partitions)
    return _of_offsets(call, "seek", old, {**old, **call.api.saved_offsets.targets(call.request)}) if old else None


async def seek_queue(call: Call) -> Finish | None:
    """Audit new start offsets of a share group."""
    if call.api.groups.committed(call.request.group_id) is None:
        return None
    starts = await _queue_starts(call, call.request.group_id)
    new = {(each.topic, each.partition): each.start for each in call.request.partitions}
    return _of_offsets(call, "seek", {key: starts.get(key) for key in new}, new)


async def delete_queue_offsets(call: Call) -> Finish | None:
    """Audit the removal of a share group's progress in some topics."""
    if call.api.groups.committed(call.request.group_id) is None:
        return None
    starts, topics = await _queue_starts(call, call.request.group_id), set(call.request.topics)
    return _of_offsets(call, "delete-offsets", {key: start for key, start in starts.items() if key[0] in topics}, {})


async def delete_groups(call: Call) -> Finish:
    """Audit each deleted group with its offsets."""
    before: dict[str, Offsets] = {}
    async for (name,) in in_turns(call.request.group_ids, 1):
        if (stored := call.api.groups.committed(name)) is not None:
            before[name] = {key: each.offset for key, each in stored.items()} or await _queue_starts(call, name)

    def finish(response: Response | None) -> None:
        results = [(each.group_id, each) for each in getattr(response, "groups", ())]
        for name, result in results or [(name, response) for name in before]:
            if name in before or _outcome(result) == "done":
                _write(call, result, AuditedChange("delete", f"group:{name}", old=before.get(name, {})))

    return finish


async def remove_members(call: Call) -> Finish:
    """Audit the removal of static members by their instance ids. A member that leaves gives its member id."""

    def finish(response: Response | None) -> None:
        for member, result in zip(call.request.members, getattr(response, "members", ()), strict=False):
            if not member.member_id:
                old = {"member": member.group_instance_id}
                _write(call, result, AuditedChange("alter", f"group:{call.request.group_id}", old=old))

    return finish


async def revive_jobs(call: Call) -> Finish:
    """Audit how many dead jobs become available again."""

    def finish(response: Response | None) -> None:
        if count := len(call.request.jobs) - sum(map(bool, getattr(response, "errors", ()))):
            _line(call, "retry", f"group:{call.request.group_id}", f"topic={_topic(call)} jobs={count}")(response)

    return finish


async def resume_key(call: Call) -> Finish:
    """Audit the end of a postponement. The key is a part of the records, so the line does not name it."""

    def finish(response: Response | None) -> None:
        if not all(getattr(response, "errors", (ErrorCode.NONE,))):
            _line(call, "alter", f"group:{call.request.group_id}", f"topic={_topic(call)} key=resumed")(response)

    return finish


# --- the cluster and its connectors -----------------------------------------------------------------------------------


async def set_level(call: Call) -> Finish:
    """Audit a new feature level, and the nodes that are removed for it."""
    old, new = {"level": call.api.manager.image.feature_level}, {"level": call.request.level}
    return _line(call, "alter", "cluster", " ".join(f"without={node}" for node in call.request.without), old, new)


async def forget_refusals(call: Call) -> Finish | None:
    """Audit that the list of a trial's refusals is emptied."""
    return _line(call, "delete", "refusals") if call.request.forget else None


async def connector(call: Call) -> Finish:
    """Audit the change that a client reports. The line has its own user, since ``caller`` is only its claim."""
    request = call.request
    caller = "" if request.caller is None else " caller={} caller_host={}".format(*request.caller)
    old = {name: value for name, value, _ in request.values}
    new = {name: value for name, _, value in request.values}
    workers, _, role = request.topic.rpartition("-")
    subject = connector_resource(workers, request.connector) if workers and role in ("configs", "status") else ""
    resource, detail = f"connector:{request.connector}", f"topic={request.topic}{caller}"
    change = AuditedChange(request.operation, resource, detail, old, new, subject)
    return lambda response: _write(call, response, change)
