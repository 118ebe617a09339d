"""Takes cuts: consistent points in the source's history, used for group offsets, trims and forced promotions.

A cut reads the source in this order: the log start offsets, the groups' offsets, and the high watermarks. It is stored
once the copy has reached the high watermarks. Only then are the offsets committed and the logs trimmed here. So:

* No group's offset here is beyond the copied records, and the output that the group had written by then is copied too.
* A trim here deletes no record that a group has yet to read, unless the source had deleted it unread too.

An Ottla source pauses its transaction commits during these reads. Batches below the high watermarks whose transactions
are still open are the cut's *holes*. Kafka cannot pause, so its cut may have part of a transaction that commits later.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import nullcontext
from typing import NamedTuple

from ottla.client.errors import OttlaError
from ottla.common.messages import some_of
from ottla.common.reasons import Reason
from ottla.protocol.message import CLASSIC, SHARE
from ottla.protocol.mirror_state import Cut, GroupPosition, Notice, PartitionCut

from .batches import HoleFinder
from .copier import Copier, PartitionCopy
from .groups import within
from .ottla_source import NotHeld, OttlaSource
from .settings import MirrorSettings
from .source import Key, SourceGroup

UNAVAILABLE_TIMEOUT_S = 60.0
"""After this time, cuts leave out the partitions that are unavailable. Until then the last complete cut stays."""
POLL_S = 0.05
REPORT_S = 2.0
OPEN_TRANSACTION = "has an open transaction"


class IncompleteCut(OttlaError):
    """A cut cannot be completed yet, because some partitions are not copied up to it."""

    retriable = True


class SourceView(NamedTuple):
    """The source's offsets and groups, as read for a cut. ``ends`` lacks the partitions that the cut leaves out."""

    time_ms: int
    is_exact: bool
    starts: dict[PartitionCopy, int]
    ends: dict[PartitionCopy, int]
    groups: dict[str, SourceGroup]
    progress: dict[str, list[GroupPosition]]
    notices: list[Notice]


class CutTaker:
    """Takes a mirror's cuts: reads the source's offsets, and waits until they are copied. Methods raise OttlaError."""

    def __init__(self, settings: MirrorSettings, copier: Copier, ottla: OttlaSource | None) -> None:
        self._settings = settings
        self._copier = copier
        self._source = copier.source
        self._ottla = ottla
        self._clock = copier.clock
        self._incomplete_since_s: float | None = None

    @property
    def _is_impatient(self) -> bool:
        return (
            self._incomplete_since_s is not None
            and self._clock.monotonic() - self._incomplete_since_s > UNAVAILABLE_TIMEOUT_S
        )

    def _note_incomplete(self) -> None:
        if self._incomplete_since_s is None:
            self._incomplete_since_s = self._clock.monotonic()

    def _is_left_out(self, copy: PartitionCopy) -> bool:
        return copy.is_removed or copy.is_stopped or bool(copy.problem and (copy.is_lasting or self._is_impatient))

    async def read(self, previous: Cut | None) -> SourceView:
        """Read the source's offsets and groups for the next cut.

        An Ottla source pauses its transaction commits meanwhile. If it has failed to do so for UNAVAILABLE_TIMEOUT_S,
        it is read without a pause.
        """
        try:
            try:
                return await self._read(previous, is_exact=self._ottla is not None)
            except NotHeld:
                self._note_incomplete()
                if not self._is_impatient:
                    raise
                return await self._read(previous, is_exact=False)
        except OttlaError as error:
            if not isinstance(error, NotHeld | IncompleteCut):  # all of the source may be away, and return in parts
                self._incomplete_since_s = None
            raise

    async def _read(self, previous: Cut | None, *, is_exact: bool) -> SourceView:
        time_ms, copies = self._clock.now_ms(), dict(self._copier.copies)
        starts = {copy: copy.source_start for copy in copies.values()}
        groups = await self._groups(previous)
        coordinators = await self._source.coordinators(groups)
        async with self._ottla.without_commits() if self._ottla and is_exact else nullcontext():
            if is_exact:  # a transaction may have made a group's first commit meanwhile
                groups |= await self._groups(None)
                coordinators |= await self._source.coordinators(sorted(groups.keys() - coordinators.keys()))
            queues = None if self._ottla is None else await self._ottla.queues()
            listed = [each for each in groups.values() if queues is None or each.group_type != SHARE]
            found = await self._source.progress(listed, coordinators)
            offsets = await self._source.offsets(copies, "end")
            # Before commits resume, since the copier may then pass these ends.
            for key, copy in copies.items():
                copy.pending = HoleFinder(offsets[key]) if is_exact and key in offsets else None
        if queues is not None:
            found |= self._add_queues(groups, queues)
        progress = {group: each for group, each in found.items() if not isinstance(each, OttlaError)}
        await self._add_dormant(groups, progress)
        ends = self._ends(copies, offsets)
        repeated = _apply_share_lags(progress, self._source.share_lags, offsets, previous) if queues is None else []
        return SourceView(time_ms, is_exact, starts, ends, groups, progress, [*_unread(found), *repeated])

    async def _add_dormant(self, groups: dict[str, SourceGroup], progress: dict[str, list[GroupPosition]]) -> None:
        """Add an Ottla source's dormant offsets. They are days old, so commits need not pause while they are read."""
        if self._ottla is None:
            return
        dormant = await self._ottla.dormant.read({group for group, active in progress.items() if active})
        for group in sorted(dormant.keys() - self._settings.excluded_groups(dormant)):
            if groups.setdefault(group, SourceGroup(group, CLASSIC, has_members=False)).group_type != SHARE:
                progress[group] = list({e.key: e for e in (*dormant[group], *progress.get(group, ()))}.values())

    def _add_queues(
        self, groups: dict[str, SourceGroup], queues: Mapping[str, list[GroupPosition]]
    ) -> dict[str, list[GroupPosition]]:
        """Add an Ottla source's share groups to ``groups``. Returns the progress of every share group in ``groups``."""
        selected = sorted(queues.keys() - self._settings.excluded_groups(queues))
        for group in selected:
            groups.setdefault(group, SourceGroup(group, SHARE, has_members=False))
        known = {group: list[GroupPosition]() for group, each in groups.items() if each.group_type == SHARE}
        return known | {group: queues[group] for group in selected}

    async def _groups(self, previous: Cut | None) -> dict[str, SourceGroup]:
        """List the source's groups, plus those of the previous cut, which a coordinator change could hide."""
        groups: dict[str, SourceGroup] = {}
        if previous is not None:
            groups |= {group: SourceGroup(group, CLASSIC, has_members=False) for group in previous.groups}
            groups |= {group: SourceGroup(group, SHARE, has_members=False) for group in previous.queues}
        groups |= {each.group_id: each for each in await self._source.groups()}
        excluded = self._settings.excluded_groups(groups)
        return {group: each for group, each in groups.items() if group not in excluded}

    def _ends(self, copies: Mapping[Key, PartitionCopy], offsets: Mapping[Key, int]) -> dict[PartitionCopy, int]:
        wanted = {key: copy for key, copy in copies.items() if not self._is_left_out(copy)}
        if (missing := [str(copy) for key, copy in wanted.items() if key not in offsets]) and not self._is_impatient:
            self._note_incomplete()
            self._source.kafka.try_another()
            raise IncompleteCut(f"the source does not give the ends of {some_of(missing)}.")
        return {copy: offsets[key] for key, copy in wanted.items() if key in offsets}

    async def complete(
        self, view: SourceView, report: Callable[[str, str], Awaitable[None]]
    ) -> dict[PartitionCopy, int]:
        """Wait until the mirror has copied up to the view's end offsets, and return the cut's end for each partition.

        ``report`` is called from time to time with the cause of the wait, as a message and as a Reason or "".
        """
        behind, report_s = list(view.ends), self._clock.monotonic() + REPORT_S
        # At last all are checked together, since a fetch may have failed for one that had reached its end.
        while behind := self._behind(behind, view) or self._behind(view.ends, view):
            if failing := [copy for copy in behind if copy.problem]:
                self._note_incomplete()
            if self._clock.monotonic() >= report_s:
                causes = [f" ({copy}: {copy.problem})" for copy in failing]
                causes += [f" ({copy} {OPEN_TRANSACTION})" for copy in behind if copy.end == copy.source_stable]
                cause = next(iter(causes), "")
                await report(
                    f"the next cut waits for the records of {some_of([str(each) for each in behind])}{cause}",
                    Reason.OPEN_TRANSACTION if causes and not failing else "",
                )
                report_s = self._clock.monotonic() + REPORT_S
            await asyncio.sleep(POLL_S)
        return self._reached(view)

    def _behind(self, copies: Iterable[PartitionCopy], view: SourceView) -> list[PartitionCopy]:
        return [each for each in copies if not self._has_reached(each, view) and not self._is_left_out(each)]

    def _reached(self, view: SourceView) -> dict[PartitionCopy, int]:
        reached = {
            copy: end for copy, end in view.ends.items() if self._has_reached(copy, view) and not copy.is_stopped
        }
        if any(copy.pending is not None and copy.pending.has_missed for copy in reached):
            raise IncompleteCut("another process has appended batches, whose transactions this one does not know.")
        for copy in reached:
            copy.complete_ms = view.time_ms
        if (outrun := [str(copy) for copy in reached if copy.is_outrun]) and not self._is_impatient:
            self._note_incomplete()
            raise IncompleteCut(f"the source has compacted {some_of(outrun)} before the mirror reached the cut.")
        is_exact = view.is_exact or self._ottla is None
        if is_exact and all(copy in reached or copy.is_stopped or copy.is_lasting for copy in view.starts):
            self._incomplete_since_s = None
        return reached

    @staticmethod
    def _has_reached(copy: PartitionCopy, view: SourceView) -> bool:
        # A copy that is beyond the end counts only once a fetch has shown that the source has not lost its records.
        return copy.is_end_known and copy.end >= view.ends[copy] and copy.is_verified


def _apply_share_lags(
    progress: dict[str, list[GroupPosition]],
    lags: Mapping[str, Mapping[Key, int]],
    ends: Mapping[Key, int],
    previous: Cut | None,
) -> list[Notice]:
    """Advance share groups' start offsets in ``progress`` past the jobs that their lags prove to be finished.

    Kafka reports an outdated start offset, but an exact lag. The lag was read after the previous cut, so a lag of 0
    proves that the group has finished everything up to that cut. Returns a notice if a group will still repeat jobs.
    """
    if previous is None:
        return []
    repeating = set()
    for group in lags.keys() & progress.keys():
        offsets_before = {each.key: each.offset for each in previous.queues.get(group, ())}
        for index, each in enumerate(progress[group]):
            key, cuts = each.key, previous.topics.get(each.topic, ())
            cut, lag = cuts[each.partition] if each.partition < len(cuts) else None, lags[group].get(key, -1)
            if cut is None or lag < 0 or key not in ends:
                continue
            proven = offsets_before.get(key, 0) if lag else cut.end
            offset = proven if each.offset < proven <= ends[key] - lag else each.offset  # otherwise it was reset
            progress[group][index] = GroupPosition(*key, offset)
            if cut.end - offset > lag:
                repeating.add(group)
    problem = f"These share groups will get some finished jobs again: {some_of(sorted(repeating))}."
    return [Notice(problem, "To avoid that, let them finish all jobs before the promotion.")] if repeating else []


def _unread(found: Mapping[str, list[GroupPosition] | OttlaError]) -> list[Notice]:
    by_error: dict[str, list[str]] = {}
    for group, error in sorted(found.items()):
        if isinstance(error, OttlaError):
            by_error.setdefault(error.code, []).append(group)
    remedy = "Allow Describe on them in the source, or leave them out with the setting exclude_groups."
    return [
        Notice(f"The source does not show the offsets of the groups {some_of(groups)} ({code}).", remedy, blocks=True)
        for code, groups in by_error.items()
    ]


def cut_of(
    view: SourceView, reached: Mapping[PartitionCopy, int], previous: Cut | None, unwritten: Iterable[str]
) -> Cut:
    """Build the cut for a view of the source. ``reached`` has the offset up to which each partition was copied.

    ``unwritten`` names the groups that were rewound in the source, and whose offsets are not yet committed here.
    """
    topics: dict[str, list[PartitionCut | None]] = {}
    for copy, start in view.starts.items():
        holes = () if copy.pending is None else copy.pending.holes
        cut = PartitionCut(min(start, reached[copy], *holes[:1]), reached[copy], holes) if copy in reached else None
        topics.setdefault(copy.key[0], []).append(cut)
    ends = {
        copy.key: reached.get(copy, copy.end if copy.diverged_at is None else copy.diverged_at) for copy in view.starts
    }
    groups: dict[str, list[GroupPosition]] = {}
    queues: dict[str, list[GroupPosition]] = {}
    for group, progress in view.progress.items():
        if kept := within(progress, ends):
            (queues if view.groups[group].group_type == SHARE else groups)[group] = kept
    before = {} if previous is None else previous.groups | previous.queues
    rewound = {group for group, now in (groups | queues).items() if _has_moved_back(before.get(group, ()), now)}
    partitions = {name: tuple(cuts) for name, cuts in topics.items()}
    is_exact = view.is_exact and not any(copy.is_outrun for copy in reached)
    return Cut(view.time_ms, is_exact, partitions, groups, queues, tuple(sorted(rewound.union(unwritten))))


def deleted_progress(view: SourceView, previous: Cut | None) -> dict[tuple[str, bool], list[GroupPosition]]:
    """Return the group offsets in the ``previous`` cut that the source has since deleted, by (group, is_share)."""
    copied, deleted = {copy.key for copy in view.ends if not copy.is_removed}, {}
    for is_share, groups in () if previous is None else ((False, previous.groups), (True, previous.queues)):
        for group in groups.keys() & view.progress.keys():
            kept = {each.key for each in view.progress[group]}
            if some := [e for e in groups[group] if e.key in copied and e.key not in kept]:
                deleted[group, is_share] = some
    return deleted


def _has_moved_back(before: Collection[GroupPosition], now: Iterable[GroupPosition]) -> bool:
    offsets = {each.key: each.offset for each in before}
    return any(each.offset < offsets.get(each.key, each.offset + 1) for each in now)
