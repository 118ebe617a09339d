"""Handles the offsets (*positions*) that a sink stored for an *origin*: a topic that was since restored or promoted.

The *fork offset* is where the topic's history leaves that of its origin: see ``client/origins.py``. A position up to
that offset is still valid. A later position stops the sink, until the user has dealt with the records that the sink
wrote beyond the fork. What the user must do depends on the destination:

* If the destination stores the topic's id with each position (``AdoptsPositions``), the user confirms with
  ``ottla group seek`` to the fork offset, and the sink then moves its position to that offset.
* If it recognizes records by offset, the user removes those beyond the fork. The topic's id is in the offset store
  (``sink_positions.TopicIds``). The sink finds its last offsets with ``Sink.offsets``, or as a ``WritesFiles``.
* A sink that cannot find its last offsets continues only after a planned promotion, or a reset of the stored id.

A failback or resync replaces records of a topic that keeps its id. A position in the destination is then compared with
the group's commit (``replaced_conflict``). Any other sink that recognizes records by offset is checked once for each
replacement (``find_replaced``). Before it writes, it stores that replacement beside the topic's id.

Invariants:

* All partitions of a topic are checked together, before the sink writes to any of them.
* After that, the positions have the topic's own id. So they also hold in a later copy of this topic.
"""

import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from itertools import count
from typing import NamedTuple, Protocol, runtime_checkable

from ottla.client import Client, ConfigError
from ottla.client.spi.origins import TopicOrigin, continues

from ...connector import Sink
from ..calls import call
from .task import stores_offsets

log = logging.getLogger("ottla.connect")

BEYOND_FORK = (
    "the destination has the offsets {}, which were written before a restore or promotion. The topic now lacks records "
    "among them, or has others at their offsets."
)
OTHER_COPY = (
    "the destination is at the offsets {}, but in another copy than the one from which the topic was restored or "
    "promoted. It is not known up to where the two have the same records."
)
NOT_KNOWN = (
    "after a restore or promotion, new records get the offsets from {} on. The sink cannot find out whether the "
    "destination has these offsets already, in which case the new records would count as written."
)
SEEK = (
    "The sink does not remove what it has written. Remove those records from the destination if they must not stay. "
    "Then stop the sink, confirm the offsets to which it rewinds, and start it again: ottla group seek connect-{name}"
)
MOVE_FILES = (
    "The following files may be the last copy of those records. Move them out of the destination, and start the sink "
    "again. It then continues where the other files end. The files: {}"
)
REWIND = "Remove those records from the destination, and move its position back to the first of them."
RESET = (
    "Remove what the destination has from these offsets on, if anything. Then delete the stored topic ids, so that "
    "the sink continues at the offsets of its group: ottla connect offsets {name} --reset"
)

REPLACED = (
    "the destination has the offsets {}, whose records were removed in a failback or resync. The topic has others at "
    "these offsets, which the sink would skip. The removed ones are in a topic named removed.*."
)
MAYBE_REPLACED = (
    "after a failback or resync, new records get the offsets from {} on. The sink cannot find out whether the "
    "destination has removed records with these offsets, in which case the new ones would count as written."
)
MOVE_REPLACED = (
    "Stop the sink, and first rewind it to where its other files end, or records will be missing. Then move the files "
    "{files} out of the destination, and start it again. Do not delete them if retention has removed some of "
    "their records from the topic. To rewind it: ottla group seek connect-{name}"
)
RUN = "Remove those records from the destination if they must not stay. Then run this in its database: {}"

Offsets = Mapping[int, int]
"""The offset after the last written record of each partition of a topic."""


@runtime_checkable
class AdoptsPositions(Protocol):
    """A sink that stores the topic id with each position in its destination. The methods may be async or blocking."""

    async def foreign_positions(self, topic: str) -> Mapping[str, Offsets]:
        """Return, by topic id, the positions stored for this topic name under other ids than its current one."""

    async def adopt_positions(self, topic: str, former_id: str, offsets: Offsets) -> None:
        """Replace the positions stored under ``former_id`` by ``offsets``, stored under the topic's current id."""


@runtime_checkable
class WritesFiles(Protocol):
    """A sink that writes each partition as a sequence of immutable files."""

    def files_from_last(self, topic: str, partition: int) -> AsyncIterator[tuple[str, int]]:
        """Yield ``(name, end offset)`` of a partition's files, newest first. Listing them may raise PermissionError."""


class SinkCommit(NamedTuple):
    """A committed offset of a sink's group. ``is_seek`` marks one without metadata, which an operator has set."""

    offset: int
    is_seek: bool
    has_written: bool  # the destination had a position of this topic, or of one from which it was copied


class ForkConflict(NamedTuple):
    """Why a sink cannot resume. ``places`` fill the ``{}`` in ``problem``, and ``arguments`` the one in ``remedy``."""

    problem: str
    places: Sequence[str]
    remedy: str
    arguments: Sequence[str] = ()


def refusal(conflicts: Sequence[ForkConflict]) -> ConfigError:
    """Merge the conflicts of all topics into one error, so that the user can resolve them together."""
    problems: dict[str, list[str]] = {}
    remedies: dict[str, list[str]] = {}
    for each in conflicts:
        problems.setdefault(each.problem, []).extend(each.places)
        remedies.setdefault(each.remedy, []).extend(each.arguments)
    return ConfigError(
        " Also, ".join(text.replace("{}", ", ".join(places)) for text, places in problems.items()),
        hint=" ".join(text.replace("{}", " ".join(arguments)) for text, arguments in remedies.items()),
    )


def _ranges(topic: str, origin: TopicOrigin, ends: Offsets) -> list[str]:
    return [f"{origin.fork(number)} to {end - 1} of {topic}-{number}" for number, end in sorted(ends.items())]


def _beyond(origin: TopicOrigin, topic_id: str, offsets: Offsets) -> dict[int, int]:
    return {number: end for number, end in offsets.items() if not continues(origin, topic_id, number, end)}


def replaced_conflict(
    origin: TopicOrigin | None, topic: str, number: int, stored: int, written: int | None, sink: object
) -> ForkConflict | None:
    """Return a conflict if the destination has records that a failback or resync has since replaced in the topic.

    ``stored`` is the destination's offset now, and ``written`` what it was at the sink's last commit. When a mirror
    truncates the log, it moves later commits back. So if ``written`` is within the replaced range, the sink has
    committed after the truncation, and has written the new records.
    """
    first, end = origin.replaced[number] if origin is not None and number < len(origin.replaced) else (0, 0)
    if not first < stored <= end or first < (written or 0) <= stored:
        return None
    places = [f"{first} to {stored - 1} of {topic}-{number}"]
    if statement := getattr(sink, "rewind_statement", ""):
        return ForkConflict(
            REPLACED, places, RUN, [statement.format(topic=topic, number=number, old=stored, new=first)]
        )
    return ForkConflict(REPLACED, places, getattr(sink, "rewind_hint", "Give the sink another destination."))


# --- destinations that store the topic's id ---------------------------------------------------------------------------


def former_id(origin: TopicOrigin, foreign: Mapping[str, Offsets], commits: Mapping[int, SinkCommit]) -> str | None:
    """Choose the earlier topic id from whose stored positions a sink resumes, after a restore or promotion.

    ``foreign`` contains the destination's positions by topic id. The origin's id is preferred. Another id, of an
    earlier restore of the same backup or of the origin's origin, is chosen only if the group's ``commits`` show that
    the sink has written this topic. Returns None if all positions belong to a deleted topic of the same name.
    """
    if origin.topic_id in foreign:
        return origin.topic_id
    written = {number for number, commit in commits.items() if commit.has_written or commit.is_seek}
    related = (topic_id for topic_id, offsets in foreign.items() if written & offsets.keys())
    return max(related, key=lambda topic_id: sum(foreign[topic_id].values()), default=None)


async def adopted_offsets(
    client: Client,
    name: str,
    topic: str,
    origin: TopicOrigin,
    former: tuple[str, Offsets],
    commits: Mapping[int, SinkCommit],
) -> Offsets | ForkConflict:
    """Return the offsets at which a sink resumes, or a conflict if it has written beyond the fork offset.

    The user resolves the conflict by seeking the group. ``former`` is the old topic id with its stored offsets.
    """
    topic_id, offsets = former
    if not (beyond := _beyond(origin, topic_id, offsets)):
        return offsets
    starts = dict(enumerate(each.start_offset or 0 for each in (await client.admin.describe_topic(topic)).partitions))
    moved = {number: max(min(end, origin.fork(number)), starts.get(number, 0)) for number, end in beyond.items()}
    confirmed = {number for number, commit in commits.items() if commit.is_seek and commit.offset == moved.get(number)}
    # A partition that the topic lacks has no commit, and nothing that could be skipped.
    targets = [f"--to {topic}:{number}:{moved[number]}" for number in sorted(moved.keys() & starts.keys() - confirmed)]
    problem, places = BEYOND_FORK, _ranges(topic, origin, beyond)
    if topic_id != origin.topic_id:
        problem, places = OTHER_COPY, [f"{end} of {topic}-{number}" for number, end in sorted(beyond.items())]
    if targets:
        return ForkConflict(problem, places, SEEK.format(name=name) + " {}", targets)
    log.warning("%s continues, although %s", name, problem.format(", ".join(places)))
    return {**offsets, **moved}


# --- destinations that recognize records by their offsets -------------------------------------------------------------


def files_beyond_fork(topic: str, origin: TopicOrigin, ends: Offsets, names: Sequence[str]) -> ForkConflict:
    """Return the conflict that tells the user to move the files ``names``, which end after the fork offsets."""
    return ForkConflict(BEYOND_FORK, _ranges(topic, origin, ends), MOVE_FILES, sorted(names))


async def find_conflict(
    sink: Sink, name: str, topic: str, partitions: int, origin: TopicOrigin, *, may_route: bool
) -> ForkConflict | None:
    """Return a conflict if a sink has written records beyond the topic's fork offsets, or if that cannot be ruled out.

    ``may_route`` means that transforms may change a record's topic, so that it is stored under an unknown name.
    """
    if origin.is_planned:
        return None
    if isinstance(sink, WritesFiles) and not may_route:
        try:
            return await _conflict_of_files(sink, topic, partitions, origin)
        except PermissionError as error:
            log.warning("%s cannot look for files beyond the fork offsets: %s", name, error)
    elif stores_offsets(sink) and (sink.merges_partitions or not may_route):
        stored = await call(sink.offsets, [(topic, number) for number in range(partitions)])
        beyond = _beyond(origin, origin.topic_id, {number: end for (_, number), end in stored.items()})
        remedy = getattr(sink, "rewind_hint", REWIND)
        return ForkConflict(BEYOND_FORK, _ranges(topic, origin, beyond), remedy) if beyond else None
    forks = [f"{origin.fork(number)} of {topic}-{number}" for number in range(partitions)]
    return ForkConflict(NOT_KNOWN, forks, RESET.format(name=name))


async def find_replaced(
    client: Client,
    sink: Sink,
    name: str,
    topic: str,
    ranges: Mapping[int, range],
    commits: Offsets,
    *,
    may_route: bool,
    has_run: bool,
) -> ForkConflict | None:
    """Return a conflict if a sink has, or may have, written records that a failback or resync has since replaced.

    ``ranges`` contains the replaced offsets of the partitions that the sink has not written since. ``commits`` are its
    group's offsets. ``has_run`` means that the sink has stored the topic's id, and the id was not reset since.
    """
    if isinstance(sink, WritesFiles) and not may_route:
        try:
            return await _replaced_files(client, sink, name, topic, ranges, commits, has_run=has_run)
        except PermissionError as error:
            log.warning("%s cannot look for files with replaced records: %s", name, error)
    places = [f"{replaced.start} of {topic}-{number}" for number, replaced in ranges.items()]
    return ForkConflict(MAYBE_REPLACED, places, RESET.format(name=name)) if places and has_run else None


async def _replaced_files(
    client: Client,
    sink: WritesFiles,
    name: str,
    topic: str,
    ranges: Mapping[int, range],
    commits: Offsets,
    *,
    has_run: bool,
) -> ForkConflict | None:
    files, places, targets = list[str](), list[str](), list[str]()
    partitions = (await client.admin.describe_topic(topic)).partitions
    starts = dict(enumerate(each.start_offset or 0 for each in partitions))
    for number, replaced in ranges.items():
        ends, kept_end = dict[str, int](), 0
        async for file, end in sink.files_from_last(topic, number):
            if end <= replaced.start:
                kept_end = end
                break
            ends[file] = end
        last, resume = max(ends.values(), default=0), max(kept_end, starts.get(number, 0))
        # Files beyond the replaced offsets show that an earlier sink, as before a renaming, has passed this check.
        if ends and (has_run or last <= replaced.stop):
            files += ends
            places.append(f"{replaced.start} to {min(last, replaced.stop) - 1} of {topic}-{number}")
            # The first of these files may also have earlier records, which must be written again.
            targets.append(f"--to {topic}:{number}:{resume}")
        elif ends:
            log.warning("%s assumes that its files of %s-%d have no records that were replaced.", name, topic, number)
        elif has_run and resume < commits.get(number, 0):
            # This is no refusal, since transaction markers and dead letters also leave offsets out.
            problem = f"its files of {topic}-{number} end at offset {kept_end}, but it continues at {commits[number]}"
            remedy = f"rewind it: ottla group seek connect-{name} --to {topic}:{number}:{resume}"
            log.warning("%s: %s. If you have moved files away without a seek, %s", name, problem, remedy)
    remedy = MOVE_REPLACED.format(files=" ".join(sorted(files)), name=name)
    return ForkConflict(REPLACED, places, remedy + " {}", targets) if files else None


async def _conflict_of_files(
    sink: WritesFiles, topic: str, partitions: int, origin: TopicOrigin
) -> ForkConflict | None:
    ends: dict[int, int] = {}
    names: list[str] = []
    for number in count():
        async for name, end in sink.files_from_last(topic, number):
            if continues(origin, origin.topic_id, number, end):
                break
            ends.setdefault(number, end)
            names.append(name)
        if number >= partitions and number not in ends:  # the origin may have got more partitions after the cut
            break
    return files_beyond_fork(topic, origin, ends, names) if names else None
