"""Turns samples into the frames of all tiers: each tier's frames are combined into those of the next. No I/O.

A frame of a coarse tier is written when its step is over. Until then it exists only in memory, so after a restart
``SeriesWriter.recover`` rebuilds it from the finer tier's files. Long loops yield, so that the event loop can run.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import nlargest
from operator import itemgetter
from typing import NamedTuple

import msgspec

from ottla.log.model import BrokerId
from ottla.protocol.history import FileName, FilePiece, Rankings
from ottla.protocol.message import pieces

from .frames import encode_frame
from .store import HistoryStore
from .tiers import NODE, TIERS, TOPIC, UNKNOWN, SeriesKind, end_of, file_bytes_max

ROWS_AT_ONCE = 500
RANKED = 5
_decode_rankings = msgspec.msgpack.Decoder(Rankings).decode

Rows = Mapping[bytes, Sequence[float]]
Steps = Iterator[None]


class Sample(NamedTuple):
    """The values of all topics, all groups or the node in one step, of which ``covered_s`` seconds were recorded."""

    start_s: int
    covered_s: float
    members: int
    rows: Rows
    rankings: Rankings


def highest(values: Iterable[tuple[str, float]]) -> dict[str, float]:
    """Return the RANKED names with the highest values, the highest first."""
    return dict(nlargest(RANKED, values, key=itemgetter(1)))


def add_rankings(total: Rankings, more: Rankings) -> None:
    """Update ``total``, so that it has the names with the highest peaks of both."""
    for series, values in more.items():
        known = total.get(series, {})
        least = min(known.values()) if len(known) == RANKED else 0.0
        if higher := {name: it for name, it in values.items() if it > least and it > known.get(name, 0)}:
            total[series] = highest((known | higher).items())


def rankings_in(note: bytes) -> Rankings:
    """Decode the note of a frame of series."""
    return _decode_rankings(note) if note else {}


class Combined:
    """One row's values over several steps: the peak or the weighted mean of each column's known values."""

    __slots__ = ("_is_peak", "_totals", "_weights")

    def __init__(self, is_peak: Sequence[bool]) -> None:
        self._is_peak = is_peak
        self._totals, self._weights = [0.0] * len(is_peak), [0.0] * len(is_peak)

    def add(self, values: Sequence[float], weight: float) -> None:
        totals, weights = self._totals, self._weights
        for column, value in enumerate(values):
            if not math.isnan(value):
                weights[column] += weight
                if not self._is_peak[column]:
                    totals[column] += value * weight
                elif value > totals[column]:
                    totals[column] = value

    def values(self) -> tuple[float, ...]:
        columns = zip(self._totals, self._weights, self._is_peak, strict=True)
        return tuple([UNKNOWN if not weight else total if peak else total / weight for total, weight, peak in columns])


class _Step:
    """The samples so far in the current step of a coarse tier."""

    def __init__(self, kind: SeriesKind, start_s: int) -> None:
        self.start_s, self._kind = start_s, kind
        self._is_peak = [column in kind.peaks for column in kind.columns]
        self._covered_s, self._members = 0.0, 0
        self._rankings: Rankings = {}
        self._rows: dict[bytes, Combined] = {}
        self._traffic: dict[bytes, tuple[float, float, float]] = {}  # topics are many, and have only known means

    def add(self, sample: Sample) -> Steps:
        weight, traffic = sample.covered_s, self._traffic
        self._covered_s, self._members = self._covered_s + weight, sample.members
        add_rankings(self._rankings, sample.rankings)
        for some in pieces(sample.rows.items(), ROWS_AT_ONCE):
            if self._kind is TOPIC:
                for key, (a, b, c) in some:
                    x, y, z = traffic.get(key, (0.0, 0.0, 0.0))
                    traffic[key] = (x + a * weight, y + b * weight, z + c * weight)
            else:
                for key, values in some:
                    (self._rows.get(key) or self._rows.setdefault(key, Combined(self._is_peak))).add(values, weight)
            yield

    def combine(self, rows: dict[bytes, Sequence[float]]) -> Steps:
        seconds = self._covered_s
        for topics in pieces(self._traffic.items(), ROWS_AT_ONCE):
            rows.update({key: (x / seconds, y / seconds, z / seconds) for key, (x, y, z) in topics})
            yield
        for others in pieces(self._rows.items(), ROWS_AT_ONCE):
            rows.update({key: row.values() for key, row in others})
            yield

    def sample(self, rows: Rows) -> Sample:
        return Sample(self.start_s, self._covered_s, self._members, rows, self._rankings)


class OwnFiles:
    """Chooses the files of this node's new frames, and collects the frames in ``pieces`` until they are stored."""

    def __init__(self, local: BrokerId) -> None:
        self._local = local
        self._ends: dict[tuple[str, int], tuple[FileName, int]] = {}
        self.sequence = 0
        self.pieces: list[FilePiece] = []

    def begins_file(self, kind: str, step_s: int, start_s: int) -> bool:
        """Begin a new file unless the current one can take a frame of this time. Returns whether it has."""
        name, size = self._ends.get((kind, step_s), (None, 0))
        if name is not None and name.start_s <= start_s < end_of(name) and size < file_bytes_max(kind, step_s):
            return False
        # The time keeps the numbers rising if the directory is deleted while other nodes have copies.
        self.sequence = max(self.sequence + 1, start_s)
        self._ends[kind, step_s] = FileName(self.sequence, self._local, kind, step_s, start_s), 0
        return True

    def append(self, kind: str, step_s: int, frame: bytes) -> None:
        name, size = self._ends[kind, step_s]
        self.pieces.append(FilePiece(name, size, frame))
        self._ends[kind, step_s] = name, size + len(frame)

    def take(self) -> list[FilePiece]:
        taken, self.pieces = self.pieces, []
        return taken

    def stored(self, pieces: Sequence[FilePiece], sizes: Sequence[int]) -> None:
        """End the files of which the store has refused a piece, since the next frame would build on it."""
        for piece, size in zip(pieces, sizes, strict=True):
            if size < piece.position + len(piece.data):
                self._ends.pop((piece.name.kind, piece.name.step_s), None)


class SeriesWriter:
    """Writes the frames of one kind of series in all tiers."""

    def __init__(self, kind: SeriesKind, files: OwnFiles) -> None:
        self._kind, self._files = kind, files
        self._steps: dict[int, _Step] = {}  # by the index of their tier
        self._last: list[dict[bytes, bytes]] = [{} for _ in TIERS]  # the rows as of each tier's last frame

    def add(self, sample: Sample, tier: int = 0) -> Steps:
        """Write a sample of a tier, and the frames of coarser tiers that it completes."""
        yield from self._write(sample, tier)
        yield from self._roll_up(sample, tier + 1)

    def _write(self, sample: Sample, tier: int) -> Steps:
        kind, step_s = self._kind, TIERS[tier].step_s
        is_first = self._files.begins_file(kind.name, step_s, sample.start_s)
        # The node's row is always written, so that the sizes of messages do not depend on the CPU time.
        last = {} if is_first or kind is NODE else self._last[tier]
        now, changed, pack = dict[bytes, bytes](), list[bytes](), kind.row.pack
        for some in pieces(sample.rows.items(), ROWS_AT_ONCE):
            for key, values in some:
                row = now[key] = pack(key, *values)
                if row != last.pop(key, None):
                    changed.append(row)
            yield
        for keys in pieces(last, ROWS_AT_ONCE):
            changed += [pack(key, *kind.absent) for key in keys]
            yield
        self._last[tier] = now
        note = msgspec.msgpack.encode(sample.rankings) if sample.rankings else b""
        frame = encode_frame(sample.start_s, sample.covered_s, sample.members, note, changed)
        self._files.append(kind.name, step_s, frame)

    def _roll_up(self, sample: Sample, tier: int) -> Steps:
        if tier == len(TIERS):
            return
        step_s = TIERS[tier].step_s
        start_s = sample.start_s // step_s * step_s
        if tier in self._steps and self._steps[tier].start_s != start_s:
            yield from self._finish(tier)
        if tier not in self._steps:
            self._steps[tier] = _Step(self._kind, start_s)
        yield from self._steps[tier].add(sample)
        if sample.start_s + TIERS[tier - 1].step_s == start_s + step_s:
            yield from self._finish(tier)

    def _finish(self, tier: int) -> Steps:
        step, rows = self._steps.pop(tier), dict[bytes, Sequence[float]]()
        yield from step.combine(rows)
        yield from self.add(step.sample(rows), tier)

    def recover(self, store: HistoryStore, local: BrokerId) -> None:
        """Roll up the frames of earlier runs that no coarser frame contains yet. Blocks."""
        kind = self._kind
        for tier in range(len(TIERS) - 1, 0, -1):
            coarse, fine = (store.names(kind.name, TIERS[each].step_s, local) for each in (tier, tier - 1))
            if not fine:
                continue
            step_s = TIERS[tier].step_s
            done = {frame.start_s for name in coarse[-2:] for frame in store.frames(name, bytes(1))}
            # Only the last two steps can be missing, unless files are damaged or the budget has evicted them.
            last_s = max((frame.start_s for frame in store.frames(fine[-1], bytes(1))), default=fine[-1].start_s)
            missing = {last_s // step_s * step_s - back for back in (0, step_s)} - done
            missing = {start_s for start_s in missing if not coarse or start_s > coarse[-1].start_s}
            for name, after in zip(fine, [*fine[1:], None], strict=True):
                until_s = after.start_s if after and after.start_s >= name.start_s else end_of(name)
                if any(name.start_s < start_s + step_s and start_s <= until_s for start_s in missing):
                    for sample in self._samples(store, name):
                        if sample.start_s // step_s * step_s in missing:
                            for _ in self._roll_up(sample, tier):
                                pass

    def _samples(self, store: HistoryStore, name: FileName) -> Iterator[Sample]:
        rows: dict[bytes, Sequence[float]] = {}
        for frame in store.frames(name):
            rows.update({row[0]: row[1:] for row in self._kind.row.iter_unpack(frame.rows)})
            yield Sample(frame.start_s, frame.covered_s, frame.members, rows, rankings_in(frame.note))
