"""`ottla remote check`: compares the remote store's objects (parts) with the metadata's pointers and their indexes.

The cluster keeps running. So the metadata is read before the listing and again at the end, and a finding is reported
only if it holds for both versions:

    missing   a part that a pointer retains is not in the store
    damaged   a part has the wrong size or content
    unused    no pointer will ever name the object, and no deletion of it is pending

Objects that await deletion, and uploads of the current leader, are counted as pending and are not findings. The command
reads the store through the nodes, so it sees what they see. It changes nothing.
"""

import re
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from ottla.backup.contents import BACKUPS, DAMAGED, DATA
from ottla.backup.nodes import Nodes
from ottla.backup.remote_parts import PartitionParts, UnusablePart
from ottla.backup.store_through_nodes import StoreThroughNodes
from ottla.client.client import Client
from ottla.common.command_errors import SERVERS_OPTION, NotFound, incomplete
from ottla.common.messages import counted, eprint, show_bytes, some_of
from ottla.common.progress import Bar, progress
from ottla.common.tasks import bounded_gather
from ottla.log.model import TopicId, TopicIdPartition
from ottla.log.remote.deletion_notes import NOTES, StoredNote, has_other_history, marker_of, read_notes
from ottla.log.remote.ownership import is_ownership_file, read_owner, topic_folder_of
from ottla.log.remote.part import (
    PartName,
    before_number,
    folder_of,
    may_precede,
    partition_folder,
    precedes,
    topic_folder,
)
from ottla.log.remote.reader import UNUSABLE_MAX
from ottla.log.remote_pointer import RemotePart
from ottla.objects.store import list_all
from ottla.raft.metadata.image import MetadataImage

from ..output import Output, show_document, show_table
from ..problems import EXIT_DONE, EXIT_FAILED

MISSING, IS_DAMAGED, UNUSED = "missing", "damaged", "unused"
COLUMNS = ("kind", "topic", "partition", "offsets", "object", "problem")
PARTITIONS_AT_ONCE, PARTS_AT_ONCE = 8, 2
LOST_INDEX = "its index is lost, so even the intact parts with these offsets are unreadable"


class StoreFinding(NamedTuple):
    """A missing, damaged or unused object. ``object`` is its name or a prefix; ``offsets`` is its offset range."""

    kind: str
    object: str
    problem: str
    topic_id: TopicId | None = None
    partition: int | None = None
    number: int | None = None
    offsets: tuple[int, int] | None = None


@dataclass
class StoreReport:
    """The result of `ottla remote check`. ``unchecked`` lists partitions without a leader since a quorum recovery."""

    is_deep: bool
    partitions: int = 0
    parts: int = 0
    size_bytes: int = 0
    pending: int = 0
    findings: list[StoreFinding] = field(default_factory=list)
    unchecked: list[str] = field(default_factory=list)
    names: dict[TopicId, str] = field(default_factory=dict)


async def check_store(client: Client, is_deep: bool) -> StoreReport:
    """Check the cluster's objects in tiered storage. Raises OttlaError if there is no readable remote store."""
    nodes = Nodes(client)
    _, before = await nodes.read_metadata()
    if not before.remote.store_id:
        doctor = f"ottla doctor{SERVERS_OPTION.get()}"
        hint = f"Start every node with --remote URL. If they have it, see what is missing: {doctor}"
        raise NotFound("tiered storage has not begun in this cluster.", hint=hint)
    pointers = [each for topic in before.remote.pointers.values() for each in topic.values()]
    with progress("Checking", sum(each.size_bytes for each in pointers), in_bytes=True) as bar:
        checker = _Checker(StoreThroughNodes(nodes, before), before, StoreReport(is_deep), bar)
        await checker.run()
    _, after = await nodes.read_metadata()
    report = checker.report
    report.findings = sorted(
        (each for each in report.findings if _holds(each, before, after)), key=lambda each: each.object
    )
    report.names = dict(before.topic_names)
    return report


def _holds(finding: StoreFinding, before: MetadataImage, after: MetadataImage) -> bool:
    """Return whether a finding is real, and not caused by a metadata change between ``before`` and ``after``."""
    if finding.topic_id is None:
        return True
    if finding.kind == UNUSED:  # unless its topic or its partition is new
        is_new = finding.topic_id not in before.topic_names and finding.topic_id not in before.remote.deleted_topics
        if is_new and finding.topic_id in after.remote.deleted_topics:
            return False
        key = finding.topic_id, finding.partition or 0
        return before.partition(*key) is not None or after.partition(*key) is None
    pointer = after.remote.pointer(finding.topic_id, finding.partition or 0)
    return pointer.has_records and (finding.number or 0) >= pointer.kept_number


class _Checker:
    """One check of the remote store against a metadata image that was read before the store is listed."""

    def __init__(self, store: "StoreThroughNodes", image: MetadataImage, report: StoreReport, bar: Bar) -> None:
        self.report = report
        self._store = store
        self._image = image
        self._cluster_id = image.cluster_id or ""
        self._bar = bar
        self._note_names: set[str] = set()

    async def run(self) -> None:
        notes = await read_notes(self._store, f"{self._cluster_id}/")
        self._note_names = {each.name async for each in list_all(self._store, f"{NOTES}{self._cluster_id}/")}
        unseen = {TopicIdPartition(topic, n) for topic, each in self._image.remote.pointers.items() for n in each}
        waiting: list[tuple[TopicIdPartition, dict[PartName, int]]] = []
        async for key, sizes in self._folders():
            unseen.discard(key)
            waiting.append((key, sizes))
            if len(waiting) == PARTITIONS_AT_ONCE:
                await bounded_gather(PARTITIONS_AT_ONCE, [partial(self._check, *each) for each in waiting])
                waiting = []
        waiting += [(key, {}) for key in sorted(unseen)]
        await bounded_gather(PARTITIONS_AT_ONCE, [partial(self._check, *each) for each in waiting])
        await self._drop_lost()
        await self._drop_noted(notes)

    async def _folders(self) -> AsyncIterator[tuple[TopicIdPartition, dict[PartName, int]]]:
        """Yield each partition with the sizes of its parts by name, from one listing of the cluster's folder."""
        root, last, sizes = f"{self._cluster_id}/", None, dict[PartName, int]()
        async for stored in list_all(self._store, root):
            path = stored.name.removeprefix(root)
            if path.startswith((BACKUPS, DATA, DAMAGED)) or is_ownership_file(stored.name):
                continue
            name, key = PartName.parse(path), _partition_of(path)
            if name is None or key is None:
                self.report.findings.append(
                    StoreFinding(UNUSED, stored.name, "Ottla has not written it, and never deletes it")
                )
                continue
            if last is not None and key != last:
                yield last, sizes
                sizes = {}
            last, sizes[name] = key, stored.size_bytes
        if last is not None:
            yield last, sizes

    async def _check(self, key: TopicIdPartition, sizes: dict[PartName, int]) -> None:
        image, pointer = self._image, self._image.remote.pointer(*key)
        folder, state = partition_folder(self._cluster_id, *key), image.partition(*key)
        if pointer.is_unverified:
            self.report.unchecked.append(f"{image.topic_names[key.topic_id]}-{key.partition}")
            return
        parts = PartitionParts(self._store, folder, pointer)
        parts.sizes = {name: size for name, size in sizes.items() if folder_of(name.number, folder, pointer) == folder}
        indexed = await self._check_kept(key, parts) if pointer.has_records else {}
        for name in sizes:
            if state is None:
                is_pending = image.remote.deleted_topics.get(key.topic_id) == 0
                problem = None if is_pending else "its topic or partition does not exist"
            elif name.number >= pointer.next_number:
                problem = "a former leader has left it" if name.leader_epoch < state.leader_epoch else None
                if marker_of(topic_folder(self._cluster_id, key.topic_id)) in self._note_names:
                    problem = "its topic has diverged, so it may have records that the log does not have"
            elif name.number < pointer.deleted_number:
                problem = "it has expired, and was not deleted"
            elif name.number < pointer.kept_number:
                problem = None
            elif indexed.get(name.number, name) == name:
                continue
            else:
                problem = "the index has another part with its number"
            if problem is None:
                self.report.pending += 1
            else:
                self.report.findings.append(StoreFinding(UNUSED, name.within(folder), problem, *key, name.number))

    async def _check_kept(self, key: TopicIdPartition, parts: PartitionParts) -> dict[int, PartName]:
        """Check the parts that a partition still retains. Returns the names of its indexed parts by part number."""
        pointer, report = parts.pointer, self.report
        await parts.list_restored()
        indexed: dict[int, PartName] = {}
        intact: list[RemotePart] = []

        def note(part: RemotePart, error: UnusablePart) -> None:
            kind, name = _kind_of(error), parts.name_of(PartName.of(part))
            offsets = max(part.start_offset, pointer.start_offset), part.end_offset - 1
            report.findings.append(StoreFinding(kind, name, str(error), *key, part.number, offsets))

        async def verify(part: RemotePart) -> None:
            try:
                if report.is_deep:
                    await parts.verify(part)
            except UnusablePart as error:
                note(part, error)
            self._bar.advance(part.record_bytes)

        newest: RemotePart | None = pointer.newest
        while newest is not None:
            walked, newest = parts.walk(newest, pointer.start_offset), None
            async for part, problem, hides_earlier in walked:
                indexed[part.number] = PartName.of(part)
                if hides_earlier:
                    newest = await self._part_before(key, parts, part.number)
                if problem is None:
                    intact.append(part)
                elif hides_earlier and newest is not None and await self._rebuilds(parts, newest, part):
                    note(replace(part, start_offset=newest.end_offset), problem)
                elif hides_earlier and part.number > pointer.kept_number:  # nodes cannot rebuild its index
                    is_newest = part.number == pointer.next_number - 1  # its index leads to all parts
                    hidden = replace(part, start_offset=pointer.start_offset) if is_newest else part
                    note(hidden, UnusablePart(f"{problem}; {LOST_INDEX}", is_damaged=problem.is_damaged))
                else:
                    note(part, problem)
        await bounded_gather(PARTS_AT_ONCE, (partial(verify, part) for part in intact))
        report.partitions += 1
        report.parts += len(intact)
        report.size_bytes += sum(part.record_bytes for part in intact)
        return indexed

    async def _rebuilds(self, parts: PartitionParts, earlier: RemotePart, lost: RemotePart) -> bool:
        """Return whether nodes rebuild the index of a lost part from the nearest intact one before it."""
        if precedes(earlier, lost) and sum(name.number == earlier.number for name in parts.sizes) == 1:
            return True
        if len({name.number for name in parts.sizes if earlier.number < name.number < lost.number}) >= UNUSABLE_MAX:
            return False
        folder = topic_folder_of(parts.name_of(PartName.of(earlier)))
        return may_precede(earlier, lost) and not await has_other_history(self._store, folder)

    async def _part_before(self, key: TopicIdPartition, parts: PartitionParts, end: int) -> RemotePart | None:
        """Return the last readable part numbered below ``end``, or None if there is none or its records have expired.

        Missing and unreadable parts on the way are reported as findings.
        """
        listed = {name.number: name for name in sorted(parts.sizes)}  # of several, that of the last leader
        for number in reversed(range(parts.pointer.kept_number, end)):
            if (name := listed.get(number)) is None:
                start = before_number(folder_of(number, parts.folder, parts.pointer), number)
                self.report.findings.append(StoreFinding(MISSING, f"{start}-*", "it does not exist", *key, number))
                continue
            try:
                part = (await parts.listed_footer(name)).part
            except UnusablePart as error:
                self.report.findings.append(
                    StoreFinding(_kind_of(error), parts.name_of(name), str(error), *key, number)
                )
            else:
                return part if part.end_offset > parts.pointer.start_offset else None
        return None

    async def _drop_noted(self, earlier: Sequence[StoredNote]) -> None:
        """Drop the findings of unused objects that are scheduled for deletion, and count the objects as pending."""
        if not any(each.kind == UNUSED and each.topic_id for each in self.report.findings):
            return
        notes = [each.note for each in (*earlier, *await read_notes(self._store, f"{self._cluster_id}/"))]
        noted = {name for note in notes for name in note.objects}
        deleted = tuple(note.folder for note in notes if note.reason == "deleted")
        found = self.report.findings
        self.report.findings = [
            each
            for each in found
            if each.kind != UNUSED or not (each.object in noted or each.object.startswith(deleted))
        ]
        self.report.pending += len(found) - len(self.report.findings)

    async def _drop_lost(self) -> None:
        """Drop the findings of unused objects in folders that a restored topic has taken over, and will clean up."""
        topics = {each.topic_id for each in self.report.findings if each.kind == UNUSED}
        for topic_id in sorted(filter(None, topics)):
            folder = topic_folder(self._cluster_id, topic_id)
            if (await read_owner(self._store, folder)).folder != folder:
                found = self.report.findings
                self.report.findings = [each for each in found if (each.kind, each.topic_id) != (UNUSED, topic_id)]


def _kind_of(error: UnusablePart) -> str:
    return IS_DAMAGED if error.is_damaged else MISSING


def _partition_of(path: str) -> TopicIdPartition | None:
    """Return the partition that an object's path TOPIC-ID/PARTITION/NAME names, or None for any other path."""
    found = re.fullmatch(r"([^/]+)/(0|[1-9][0-9]{0,8})/[^/]+", path)
    return None if found is None else TopicIdPartition(TopicId(found[1]), int(found[2]))


def show_report(report: StoreReport, output: Output) -> int:
    """Print the findings and a summary, and return the exit code. Raises OttlaError if the check is incomplete."""
    rows = [
        {
            "kind": each.kind,
            "topic": report.names.get(each.topic_id) if each.topic_id else None,
            "partition": each.partition,
            "offsets": each.offsets,
            "object": each.object,
            "problem": each.problem,
        }
        for each in report.findings
    ]
    counts = {kind: sum(each.kind == kind for each in report.findings) for kind in (MISSING, IS_DAMAGED, UNUSED)}
    if output is not Output.table:
        totals = {name: getattr(report, name) for name in ("partitions", "parts", "size_bytes", "pending", "unchecked")}
        show_document({"deep": report.is_deep, **totals, **counts, "findings": rows}, output)
    elif rows:
        for row, each in zip(rows, report.findings, strict=True):
            row["offsets"] = None if each.offsets is None else "{}-{}".format(*each.offsets)
        show_table(rows, COLUMNS)
    found = ", ".join(f"{count:,} {kind}" for kind, count in counts.items()) if rows else "no problems found"
    parts = f"{counted(report.parts, 'part')} of {counted(report.partitions, 'partition')}"
    pending = f" {counted(report.pending, 'object')} pending upload or deletion." if report.pending else ""
    eprint(f"{'Read' if report.is_deep else 'Found'} {parts}, {show_bytes(report.size_bytes)}: {found}.{pending}")
    if report.unchecked:
        raise incomplete(f"{some_of(report.unchecked)} had no leader since the quorum was recovered.")
    return EXIT_FAILED if rows else EXIT_DONE
