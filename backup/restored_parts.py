"""Restores the remote records of tiered topics. No part is copied: the new topic gets a pointer to the old one's parts.

The old cluster has gone on after its backup, so the store may have later parts, and may lack the oldest ones. Before
anything is changed, ``plan_parts`` follows the index of each partition and compares it with the store:

* Parts that the topic's retention may have deleted, or that a later footer shows as trimmed, only cause a warning.
* Any other part that is missing or damaged stops the restore, unless the user lets the log begin after it.

Invariants:

* A restored log has no hole: its pointer covers only the parts after the last missing one.
* There is no gap between the end of the remote parts and the records in the backup itself. They may overlap.
* A restore warns of the uploaded records that it leaves out.
* A restore deletes and overwrites nothing in the store. Only a take-over lets the new topic delete there later.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from ottla.client.errors import OttlaError
from ottla.common.command_errors import NotFound, UsageProblem, incomplete
from ottla.common.messages import counted, eprint, show_bytes, some_of
from ottla.common.tasks import bounded_gather
from ottla.log.model import Offset, TopicId
from ottla.log.partition.leader_epochs import decode_epochs
from ottla.log.remote.builder import end_epoch
from ottla.log.remote.deletion_notes import has_other_history, read_notes
from ottla.log.remote.ownership import read_owner
from ottla.log.remote.part import PART_BYTES, Footer, PartName, partition_folder, topic_folder
from ottla.log.remote.reader import list_parts
from ottla.log.remote_pointer import PartsOrigin, RemotePart, RemotePointer
from ottla.objects.store import list_all
from ottla.protocol.backups import (
    AdvancePointersRequest,
    PointersRestored,
    RestorePointersRequest,
    TakenOver,
    TakeOverRequest,
)
from ottla.protocol.config_rules import elements
from ottla.protocol.config_tables import REMOTE_ENABLE, RETENTION_GROUPS
from ottla.protocol.message import pieces
from ottla.raft.metadata.commands import MAX_PARTITIONS_AT_ONCE
from ottla.raft.metadata.image import MetadataImage, Topic
from ottla.raft.metadata.recovered_image import PRODUCER_IDS_LEAP

from .contents import BACKUPS, DAMAGED, DATA, BackupDamaged, LogManifest
from .in_store import StoreLocation, require_store
from .nodes import Nodes
from .remote_parts import IndexedPart, PartitionParts, UnusablePart
from .restored_settings import BY_AGE, BY_SIZE, POLICY, inherited
from .restored_topics import RestoreTarget

CONCURRENCY = 16
LINES_MAX = 10

# --- planning ---------------------------------------------------------------------------------------------------------


class _Chain(NamedTuple):
    """A pointer to the newest unbroken sequence of intact parts, and the missing or damaged part before it, if any."""

    pointer: RemotePointer | None
    broken: IndexedPart | None


@dataclass
class PartsPlan:
    """The topics of a backup with the remote pointers that they get, and the warnings and problems to print."""

    topics: list[RestoreTarget] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)  # of parts that are lost; the logs begin after them
    latest_ends: dict[str, Offset] = field(default_factory=dict)  # of the partitions with parts after the backup's


async def plan_parts(
    location: StoreLocation, image: MetadataImage, topics: Sequence[RestoreTarget], now_ms: int, *, is_latest: bool
) -> PartsPlan:
    """Decide which parts in the remote store each restored log will point to. Raises OttlaError.

    With ``is_latest``, parts that were uploaded after the backup are included.
    """
    plan = PartsPlan()

    async def plan_log(topic: Topic, log: LogManifest) -> LogManifest:
        configs = _configs_of(image, topic)
        if log.remote is None and _is_untiered(configs):  # it cannot have a pointer, even if it was tiered later
            return log
        pointer = log.remote or replace(image.remote.pointer(topic.topic_id, log.partition), start_offset=log.start)
        parts = PartitionParts(
            location.store, partition_folder(location.cluster_id, topic.topic_id, log.partition), pointer
        )
        planner = _LogPlanner(f"{topic.name}-{log.partition}", parts, configs, now_ms, plan)
        if log.remote is None and not is_latest:  # the backup has all its records
            await planner.later_parts(log.start)
            return log
        return replace(log, remote=await planner.pointer(log.start, is_latest=is_latest))

    calls = (partial(plan_log, each.topic, log) for each in topics for log in each.logs)
    logs = iter(await bounded_gather(CONCURRENCY, calls))
    plan.topics = [each._replace(logs=tuple(next(logs) for _ in each.logs)) for each in topics]
    return plan


class LatestParts(NamedTuple):
    """The result of ``latest_parts``. ``pointer`` is None if no part is usable. ``problems`` describes lost parts."""

    pointer: RemotePointer | None
    warnings: list[str]
    problems: list[str]


async def latest_parts(name: str, parts: PartitionParts, configs: Mapping[str, str], now_ms: int) -> LatestParts:
    """Return the longest intact chain of parts that continues ``parts.pointer``, which may be NO_POINTER.

    ``name`` is that of the partition. The retention in the topic's ``configs`` may explain missing parts. Raises
    OttlaError.
    """
    plan, known = PartsPlan(), parts.pointer
    planner = _LogPlanner(name, parts, configs, now_ms, plan)
    pointer = await planner.pointer(max(known.start_offset, known.end_offset), is_latest=True)
    return LatestParts(pointer, plan.warnings, plan.problems)


def _configs_of(image: MetadataImage, topic: Topic) -> dict[str, str]:
    return {**inherited(image, topic, topic.configs), **topic.configs}


def _is_untiered(configs: Mapping[str, str]) -> bool:
    return configs.get(REMOTE_ENABLE, "").lower() == "false" or "compact" in elements(configs.get(POLICY, ""))


class _LogPlanner:
    """Finds the remote pointer for one partition, and reports missing parts in ``plan``."""

    def __init__(
        self, name: str, parts: PartitionParts, configs: Mapping[str, str], now_ms: int, plan: PartsPlan
    ) -> None:
        self._name = name
        self._parts = parts
        self._old = parts.pointer
        self._configs = configs
        self._now_ms = now_ms
        self._plan = plan

    async def pointer(self, tail_start: Offset, *, is_latest: bool) -> RemotePointer | None:
        """Return the remote pointer for the restored log, or None if no remote part is used.

        ``tail_start`` is the first offset that the backup itself contains. Missing offsets are reported in the plan.
        """
        latest = await self.later_parts(tail_start)
        chain = latest if is_latest else None
        if chain is None and self._old.newest is not None and self._old.has_records:
            chain = await self._chain(self._old.newest, self._old.start_offset)
        if chain is None:
            return None
        start = tail_start if chain.pointer is None else chain.pointer.start_offset
        if start > self._old.start_offset:
            lacks = f"{self._name} lacks the offsets {self._old.start_offset} to {start - 1}"
            if chain.broken is None or await self._was_deleted(chain, chain.broken.part, start):
                self._plan.warnings.append(f"{lacks}: they have expired, or were trimmed after the backup.")
            else:
                name, problem = self._parts.name_of(PartName.of(chain.broken.part)), chain.broken.problem
                self._plan.problems.append(f"{lacks}, because the part {name} cannot be used: {problem}.")
        return chain.pointer

    async def later_parts(self, tail_start: Offset) -> _Chain | None:
        """Return the newest unbroken sequence of parts that ends in a part uploaded after the backup, or None.

        Later uploads that do not continue the backup's parts get a warning in the plan.
        """
        await self._parts.list_all()
        later = sorted((each for each in self._parts.sizes if each.number >= self._old.next_number), reverse=True)
        found = None
        for name in later:
            footer = await self._listed_footer(name)
            if footer is not None and footer.part.end_offset > tail_start:
                chain = await self._chain(footer.part, max(self._old.start_offset, footer.log_start_offset))
                if chain.pointer is not None and self._continues(chain):
                    found, self._plan.latest_ends[self._name] = chain, chain.pointer.end_offset
                    break
        end = self._old.next_number if found is None or found.pointer is None else found.pointer.next_number
        if unused := [each for each in later if each.number >= end]:
            size = show_bytes(sum(self._parts.sizes[each] for each in unused))
            names = some_of([self._parts.name_of(each) for each in unused])
            self._plan.warnings.append(
                f"{self._name} has {size} in later parts that do not continue it, and are left out: {names}."
            )
        return found

    def _continues(self, chain: _Chain) -> bool:
        """Whether the parts uploaded after the backup link back to the backup's parts, or to the oldest stored part."""
        if chain.broken is None:
            return True
        part, newest = chain.broken.part, self._old.newest
        return (newest is not None and part.number < newest.number) or not self._has_part_up_to(part)

    def _has_part_up_to(self, part: RemotePart) -> bool:
        return any(each.number <= part.number for each in self._parts.sizes)

    async def _chain(self, newest: RemotePart, start: Offset) -> _Chain:
        known, oldest, broken, largest_ms, age_ms = self._old.newest, None, None, -1, -1
        async with aclosing(self._parts.walk(newest, start)) as parts:
            async for each in parts:
                if (
                    known is not None
                    and each.part.number == known.number
                    and PartName.of(each.part) != PartName.of(known)
                ):
                    return _Chain(None, None)  # it continues a failed upload
                if each.problem is not None:
                    broken = each
                    break
                oldest = each.part
                largest_ms, age_ms = max(largest_ms, oldest.largest_timestamp_ms), max(age_ms, oldest.age_ms)
        if oldest is None:
            return _Chain(None, broken)
        epoch = end_epoch(decode_epochs((await self._footer(newest)).epochs))
        origins = (*self._old.origins, PartsOrigin(self._parts.folder, newest.number + 1, newest.end_offset))
        start = max(start, oldest.start_offset)
        return _Chain(RemotePointer(start, newest, epoch, oldest, largest_ms, age_ms, origins=origins), broken)

    async def _was_deleted(self, chain: _Chain, missing: RemotePart, start: Offset) -> bool:
        """Return whether the old cluster may have deleted the records below ``start`` on purpose."""
        last = await self._listed_footer(max(self._parts.sizes)) if self._parts.sizes else None
        if last is not None and last.log_start_offset >= start:
            return True
        if "delete" not in elements(self._configs.get(POLICY, "delete")):
            return False
        age_ms, kept_ms = max(self._old.age_ms, missing.age_ms), int(self._configs.get(BY_AGE, -1))
        if chain.pointer is not None and chain.pointer.oldest is not None:
            earlier = await self._listed_footer(PartName.of(chain.pointer.oldest))
            ages = (
                [each.age_ms for each in earlier.index if each.end_offset > self._old.start_offset] if earlier else []
            )
            age_ms = max(ages, default=age_ms)
        if kept_ms >= 0 and age_ms < self._now_ms - kept_ms:
            return True
        if self._has_part_up_to(missing):  # the oldest parts are deleted first
            return False
        after_bytes = 0 if last is None else last.part.total_bytes - missing.total_bytes
        is_surplus = last is not None and 0 <= int(self._configs.get(BY_SIZE, -1)) <= after_bytes + PART_BYTES
        return is_surplus or bool(self._configs.get(RETENTION_GROUPS))

    async def _listed_footer(self, name: PartName) -> Footer | None:
        try:
            return await self._parts.listed_footer(name)
        except UnusablePart:
            return None

    async def _footer(self, part: RemotePart) -> Footer:
        try:
            return await self._parts.footer(part)
        except UnusablePart as error:  # it was intact a moment ago
            raise BackupDamaged(f"the part {self._parts.name_of(PartName.of(part))} has changed: {error}.") from error


def report(plan: PartsPlan, *, skips_missing: bool) -> None:
    """Print the warnings of a plan. Raises BackupDamaged if parts are lost, unless the restore ``skips_missing``."""
    if plan.problems and not skips_missing:
        problems = sorted(plan.problems)
        more = f" So do {counted(len(problems) - 1, 'other partition')}." if problems[1:] else ""
        raise BackupDamaged(
            f"nothing was restored. {problems[0]}{more}",
            hint="Its topic was trimmed, deleted or given a shorter retention after the backup, or the store has lost "
            "objects. `ottla backup verify` names all such partitions. To let each begin after its last missing part, "
            "add --skip-missing.",
        )
    for lines, limit in ((plan.warnings, LINES_MAX), (plan.problems, len(plan.problems))):
        for line in sorted(lines)[:limit]:
            eprint(f"Warning: {line}")
        if lines[limit:]:
            eprint(f"Warning: there are {len(lines) - limit:,} more such partitions.")


# --- restoring --------------------------------------------------------------------------------------------------------


def with_parts(topics: Collection[RestoreTarget]) -> list[RestoreTarget]:
    """Return the topics that have records in the remote store."""
    return [each for each in topics if any(log.remote for log in each.logs)]


async def check_cluster(
    nodes: Nodes,
    location: StoreLocation,
    topics: Sequence[RestoreTarget],
    configs: Mapping[str, str],
    *,
    takes_over: bool,
) -> None:
    """Check that the cluster can read the topics' parts and, with ``takes_over``, own them. Raises OttlaError."""
    if _is_untiered(configs):
        names = some_of([each.name for each in topics])
        raise UsageProblem(f"{names} must stay tiered, and cannot be compacted.", hint="Leave this -c out.")
    await require_store(nodes, location.store)
    if not takes_over:
        return
    _, present = await nodes.read_metadata()

    async def check(each: RestoreTarget) -> None:
        source = topic_folder(location.cluster_id, each.topic.topic_id)
        resumed = present.topics.get(each.name)
        owner = (await read_owner(location.store, source)).folder
        if present.cluster_id == location.cluster_id and each.topic.topic_id in present.topic_names:
            raise _not_taken(f"the parts of {each.topic.name} belong to a topic of this cluster.")
        cluster_id, _, topic_id = owner.removesuffix("/").partition("/")
        is_deleted_or_resumed = topic_id not in present.topic_names or (resumed and resumed.topic_id == topic_id)
        if owner != source and not (cluster_id == present.cluster_id and is_deleted_or_resumed):
            raise _not_taken(
                f"the parts of {each.topic.name} were taken over by {owner} already.",
                " Or restore a backup of that cluster. Only if it is gone for good, delete the files that name it as "
                f"the owner, and no part: {location.store}/{source}owner/",
            )

    await bounded_gather(CONCURRENCY, (partial(check, each) for each in topics))


def _not_taken(problem: str, remedy: str = "") -> OttlaError:
    hint = f"Leave --take-over out.{remedy}"
    return OttlaError(f"nothing was restored, because {problem}", code="OTTLA-POLICY-VIOLATION", hint=hint)


async def restore_pointers(
    nodes: Nodes,
    image: MetadataImage,
    topics: Sequence[RestoreTarget],
    ids: Mapping[str, TopicId],
    *,
    advances: bool = False,
) -> list[RestoreTarget]:
    """Set the new topics' remote pointers, and return the topics with the pointers that are now in effect.

    A pointer that an earlier attempt has set is kept. With ``advances``, such a pointer is replaced if the new one ends
    later, and the partition's local log is dropped: see repeated_restore.py.
    """
    kind = AdvancePointersRequest if advances else RestorePointersRequest
    next_producer_id = image.next_producer_id + PRODUCER_IDS_LEAP  # the old cluster has assigned more since
    for each in topics:
        pointers = [(log.partition, log.remote) for log in each.logs if log.remote is not None]
        for some in pieces(pointers, MAX_PARTITIONS_AT_ONCE):
            await nodes.send_to_any(kind(ids[each.name], some, next_producer_id), PointersRestored)
    remote = (await nodes.read_metadata())[1].remote

    def with_present(name: str, log: LogManifest) -> LogManifest:
        pointer = remote.pointer(ids[name], log.partition)
        return replace(log, remote=pointer) if pointer.origins else log

    await nodes.refresh()
    return [each._replace(logs=tuple(with_present(each.name, log) for log in each.logs)) for each in topics]


async def names_with_parts(nodes: Nodes) -> list[str]:
    """Return the topics of this cluster that were restored from parts in the store."""
    _, image = await nodes.read_metadata()
    pointers = image.remote.pointers.items()
    return sorted(image.topic_names[topic] for topic, each in pointers if any(one.origins for one in each.values()))


async def restored_names(nodes: Nodes, wanted: Collection[str]) -> list[str]:
    """Return the topics that were restored from the remote store, or only those in ``wanted`` if it is not empty.

    Raises NotFound if a wanted topic was not restored from there, or if no topic was.
    """
    found = await names_with_parts(nodes)
    if unknown := [name for name in wanted if name not in found]:
        raise NotFound(f"no topic {unknown[0]} was restored from parts in the remote store.")
    if not found:
        raise NotFound("no topic was restored from parts in the remote store.")
    return list(wanted or found)


async def take_over(nodes: Nodes, names: Collection[str]) -> OttlaError | None:
    """Make these topics the owners of the parts that they were restored from. Returns an error if any is refused."""
    _, image = await nodes.read_metadata()
    refused: dict[str, list[str]] = defaultdict(list)
    taken = []
    for name in names:
        if name not in image.topics:
            raise NotFound(f"{name} was deleted meanwhile.")
        topic_id = image.topics[name].topic_id
        own = topic_folder(image.cluster_id or "", topic_id)
        owners = (await nodes.send_to_any(TakeOverRequest(topic_id), TakenOver)).owners
        if owners and owners[0][1] != own:
            refused[owners[0][1]].append(name)
        elif owners:
            taken.append(name)
            for folder, owner in owners[1:]:
                if owner != own:
                    eprint(f"Warning: {name} also has parts in {folder}, which stay with {owner} and may be deleted.")
    if taken:
        eprint(
            f"Took over the parts of {some_of(taken)}. The old cluster no longer uploads or deletes any of them. "
            "This cluster's retention, trims and removal of a topic now delete them in the remote store."
        )
        eprint("Do not wait for this cluster's next backup into the store: ottla backup create URL")
    problems = [f"the parts of {some_of(topics)} belong to {owner}" for owner, topics in refused.items()]
    return incomplete(f"{'; '.join(problems)}, so they were not taken over.") if problems else None


def warn_of_later_records(plan: PartsPlan, topics: Collection[RestoreTarget]) -> None:
    """Warn if the restore left out records that were uploaded to the remote store after the backup."""
    lacking = {
        f"{each.name}-{log.partition}": count
        for each in topics
        for log in each.logs
        if (count := plan.latest_ends.get(f"{each.topic.name}-{log.partition}", 0) - log.log_end) > 0
    }
    if lacking:  # "up to": markers and aborted records have offsets, too
        eprint(
            f"Warning: up to {counted(sum(lacking.values()), 'record')} of {some_of(sorted(lacking))} were left out: "
            "they are in the remote store, but were uploaded after the backup. To add them, run this command again "
            "with --latest, before any producer writes to these partitions."
        )


async def _folders_in(location: StoreLocation, folder: str) -> AsyncIterator[str]:
    """Yield the names of a folder's subfolders, with one listing for each."""
    after = ""
    while page := await location.store.list(folder, after, 1):
        yield (name := page[0].name.removeprefix(folder).partition("/")[0])
        after = f"{folder}{name}0"  # 0 is the character after /


async def warn_of_later_topics(location: StoreLocation, image: MetadataImage) -> None:
    """Warn of parts in the store whose topics are not in the backup, because they were created later or deleted."""
    deleted = {each.note.folder: each.note.topic for each in await read_notes(location.store, location.folder)}
    async for name in _folders_in(location, location.folder):
        folder = location.folder + name
        if name in image.topic_names or f"{name}/" in (BACKUPS, DATA, DAMAGED):
            continue
        objects = list_all(location.store, f"{folder}/")
        size = sum([each.size_bytes async for each in objects if PartName.parse(each.name)])
        # A folder that was taken over belongs to a restored topic.
        if size and (await read_owner(location.store, f"{folder}/")).folder == f"{folder}/":
            topic = deleted.get(f"{folder}/") or "a topic"
            eprint(
                f"Warning: {show_bytes(size)} of {topic}, which was deleted or created later, are not in the backup. "
                f"To bring its uploaded records back: ottla remote undelete --as NAME -- {folder}"
            )


async def warn_of_later_partitions(
    location: StoreLocation, image: MetadataImage, topics: Collection[RestoreTarget]
) -> None:
    """Warn of the parts of partitions that were added, or became tiered, after the backup. No restore adds them."""

    async def check(topic: Topic) -> None:
        folder = topic_folder(location.cluster_id, topic.topic_id)
        first = 0 if _is_untiered(_configs_of(image, topic)) else len(topic.partitions)
        numbers = [int(name) async for name in _folders_in(location, folder) if name.isdecimal()]
        names = [
            f"{topic.name}-{n}"
            for n in sorted(numbers)
            if n >= first
            if await list_parts(location.store, f"{folder}{n}/", image.remote.pointer(topic.topic_id, n).next_number)
        ]
        if names:
            eprint(
                f"Warning: the uploaded records of {some_of(names)} are left out, because these partitions were added "
                f"or tiered after the backup. To bring them back: ottla remote undelete --as NAME -- {folder[:-1]}"
            )

    await bounded_gather(CONCURRENCY, (partial(check, each.topic) for each in topics))


async def warn_of_diverged_logs(location: StoreLocation, topics: Collection[RestoreTarget]) -> None:
    """Warn of the topics whose later parts may be of either of two diverged logs."""
    folders = [topic_folder(location.cluster_id, each.topic.topic_id) for each in topics]
    found = await bounded_gather(CONCURRENCY, (partial(has_other_history, location.store, each) for each in folders))
    if names := [each.topic.name for each, has_other in zip(topics, found, strict=True) if has_other]:
        eprint(
            f"Warning: the store has two diverged logs of {some_of(names)}, as after a rollback or a power cut. "
            "--latest takes the one with the most parts that continues the backup. The old cluster has its own, and "
            "gets the other with: ottla remote resume TOPIC, then ottla remote undelete TOPIC --as NAME"
        )


def describe_parts(topics: Collection[RestoreTarget], *, is_latest: bool, takes_over: bool) -> None:
    """Print how many bytes of these topics stay in the remote store, and the caveats of the chosen options."""
    size = sum(log.remote.size_bytes for each in topics for log in each.logs if log.remote is not None)
    eprint(f"{show_bytes(size)} more are read from the remote store, where they were.")
    if is_latest:
        eprint(
            "Warning: with --latest, partitions end at different times, so later transactions may be incomplete. "
            "Groups, settings and the list of topics are those of the backup."
        )
    if not takes_over:
        eprint(
            "These parts still belong to the old topics. If their cluster runs, it may delete them. This one never "
            "does, until: ottla remote take-over"
        )
