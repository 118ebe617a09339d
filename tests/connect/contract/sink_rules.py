"""The judge of a sink. It knows what was sent, what the destination has, and what the sink and the commands have said.

* The destination has each record of the topic once, or the last one of each key. It keeps what the topic has lost.
* A record may be missing or repeated only if the operator was told so, or if a table below lists the case.
* A sink stops only after a step that STOPS lists for it, and its message names that cause.
"""

import re
from collections import Counter
from typing import NamedTuple

from .destinations import GROUP, IDENTITY, SINKS, STORED

ALL = frozenset(SINKS)
AT_LEAST_ONCE = {kind for kind, row in SINKS.items() if row.strategy == GROUP}
UNREADABLE = {kind for kind, row in SINKS.items() if row.strategy != STORED}
NEW_HISTORY = {"recreate", "new_cluster"}
FORKS = {"restore_topic", "restore_cluster", "promote", "fail_back", "fail_over", "roll_back"}
CRASHES = {"kill", "kill_at_start", "kill_one", "replace"}
LOST_DESTINATION = {"other_destination", "empty", "go_back"}


class Undetectable(NamedTuple):
    kinds: set[str]
    steps: set[str]
    result: str
    reason: str


UNDETECTABLE = (
    Undetectable(
        UNREADABLE,
        LOST_DESTINATION,
        "keeps its gap",
        "The destination cannot be read back, so the sink cannot see what it lacks.",
    ),
    Undetectable(
        AT_LEAST_ONCE,
        CRASHES | FORKS | {"rewind", "rename", "expire", "reset"},
        "repeats",
        "Only the group knows what was written, and its offsets are older than the destination.",
    ),
    Undetectable(
        UNREADABLE,
        {"rename", "expire"},
        "only warns of deleted records",
        "Without its group's offsets, the sink cannot know whether it has written them.",
    ),
    Undetectable(
        ALL,
        {"rename", "expire"},
        "only warns of deleted records in a partition that it has never written",
        "Such a partition has no checkpoint, so only the group knew whether they were deleted before the sink began.",
    ),
)
STOPS = (
    (NEW_HISTORY, ALL - UNREADABLE - {"files"}, "created again|earlier topic"),
    (FORKS, ALL - UNREADABLE, "restore"),
)
"""The steps after which these sinks may stop, and what they must say. Any sink may stop if it lacks deleted records."""
NEVER_STOP = {("postgres", "restore_cluster", "rename"), ("sqlite", "restore_cluster", "rename")}
"""The exceptions, in which a sink is right without a stop. Nor may forks stop a sink that has no lost record."""
PARTIAL = {"rename", "expire", "reset", "rewind", "skip", "move_back", "second_sink", "other_destination"}
"""The steps after which a sink may stop because it would write only a part of a topic that has grown."""
REFUSALS = (
    ({"iceberg", "upsert"}, {"route", "second_sink"}, "transform"),
    ({"objects", "parquet", "parquet_objects", "redis"}, {"add_topic", "other_topic"}, "Route each topic"),
)
"""The settings that sinks do not support: these sinks, after one of these steps, with this message."""


def is_refusal(kind, steps, cause):
    return any(kind in kinds and after & set(steps) and re.search(text, cause) for kinds, after, text in REFUSALS)


class Entry(NamedTuple):
    """A committed record. A log maps each ``v`` to its entry, also after retention or compaction has removed it."""

    topic: str
    partition: int
    offset: int
    key: int
    is_trimmed: bool = False
    is_compacted: bool = False


def effect_in(text):
    """Return the partition that a sentence of the command names, and the offsets that are skipped and repeated."""
    if found := re.match(r"skips the offsets (\d+) to (\d+) of (\S+\d)", text):
        return found[3], range(int(found[1]), int(found[2]) + 1), ()
    if found := re.match(r"writes (\S+) from offset (\d+)(?:, and skips the offsets (\d+) to (\d+))?", text):
        offset, last = int(found[2]), re.search(r"offsets \d+ to (\d+)", text[found.end() :])
        skipped = range(int(found[3]), int(found[4]) + 1) if found[3] else ()
        repeated = range(offset, int(last[1]) + 1 if last else 2**62) if "repeat" in text else ()
        return found[1], skipped, repeated
    if found := re.match(r"begins at offset \d+ of (\S+), and (skips|repeats) \D+(?:(\d+) to (\d+))?", text):
        offsets = range(int(found[3]), int(found[4]) + 1) if found[3] else ()
        return (found[1], offsets, ()) if found[2] == "skips" else (found[1], (), offsets)
    return None


class Judge:
    def __init__(self, kind, row, recent):
        self._kind, self._row, self._recent = kind, row, recent
        self._keys = {}  # of each v that the sink's topics have ever had
        self._had = Counter()  # how often the destination had each v when it was last judged or replaced
        self._excused = set()  # may be missing
        self._sought = set()  # passed by a seek, of which a sink must warn if it has a checkpoint in that partition
        self._skipped = set()  # must be missing, as announced
        self._repeated = Counter()  # must be there so often, as announced

    def _cannot_detect(self, result):
        listed = (each for each in UNDETECTABLE if each.result == result and self._kind in each.kinds)
        return any(each.steps.intersection(self._recent) for each in listed)

    def _lacking(self, log, rows):
        if self._row.upserts:
            newest = dict(sorted(rows))
            return {v for v, entry in log.items() if newest.get(entry.key, 0) < v}
        return log.keys() - {v for _, v in rows}

    # --- what has happened --------------------------------------------------------------------------------------------

    def note(self, log):
        self._keys |= {v: entry.key for v, entry in log.items()}

    def seek(self, log, offsets):
        passed = {v for v, entry in log.items() if entry.offset < offsets.get(entry[:2], 0)}
        (self._sought if self._row.strategy == STORED else self._excused).update(passed)

    def lose(self, log, before, rows):
        """The destination had the rows ``before``, and now has ``rows``."""
        self._had, self._skipped, self._repeated = Counter(v for _, v in rows), set(), Counter()
        written = (log.keys() - self._lacking(log, before)) | {v for _, v in before}
        if self._cannot_detect("keeps its gap"):
            self._excused |= written

    def announce(self, log, rows, output):
        """Take what ``ottla connect resolve`` has printed as the rule for the next run."""
        found, lacking = Counter(v for _, v in rows), self._lacking(log, rows)
        effects = [effect_in(text) for text in re.split("The sink |: it |\n", output)]
        assert any(effects), "the command does not say what is repeated or skipped"
        for where, skipped, repeated in filter(None, effects):
            offsets = {v: entry.offset for v, entry in log.items() if f"{entry.topic}-{entry.partition}" == where}
            self._skipped |= {v for v in lacking if offsets.get(v, -1) in skipped}
            self._repeated -= Counter({v: n for v, n in self._repeated.items() if offsets.get(v, -1) in skipped})
            self._repeated |= {v: found[v] + 1 for v in found if offsets.get(v, -1) in repeated}
        self._excused |= self._skipped

    # --- verdicts -----------------------------------------------------------------------------------------------------

    def check_stop(self, log, rows, cause, has_grown):
        events = [step for step in self._recent if not step.startswith(("send", "run", "start", "backup", "mirror"))]
        has_lost_rows = any(v not in log for _, v in rows)
        is_simple = len(events) == 1 or NEW_HISTORY.isdisjoint(events)
        is_harmless = (self._kind, *events) in NEVER_STOP or (is_simple and not has_lost_rows)
        texts = [text for steps, kinds, text in STOPS if self._kind in kinds and steps & {*events} and not is_harmless]
        if any(log[v].is_trimmed for v in self._lacking(log, rows)):
            texts.append("deleted")
        if has_grown and PARTIAL.intersection(events):
            texts.append("before partitions were added")
        assert texts, f"it stops without a cause: {cause}"
        assert re.search("|".join(texts), cause), f"it names another cause: {cause}"

    def missing(self, log, rows, warnings):
        """Return what the sink has still to do."""
        lacking = {v for v in self._lacking(log, rows) - self._excused if not log[v].is_compacted}
        said, begun = " ".join(warnings), {log[v][:2] for v in self._had if v in log}
        lacking -= {v for v in self._sought & lacking if "it skips" in said or log[v][:2] not in begun}
        if "first records were deleted" in said:  # that suffices in a topic of which the destination has nothing
            topics = () if self._cannot_detect("only warns of deleted records") else dict(begun)
            lacking = {v for v in lacking if not log[v].is_trimmed or log[v].topic in topics}
            if self._cannot_detect("only warns of deleted records in a partition that it has never written"):
                lacking = {v for v in lacking if not log[v].is_trimmed or log[v][:2] in begun}
        due = (
            () if self._row.upserts or self._row.strategy == IDENTITY else self._repeated - Counter(v for _, v in rows)
        )
        due = {v for v in due if v in log and not (log[v].is_trimmed or log[v].is_compacted)}
        return described({"missing": lacking, "not repeated as announced": due}, log)

    def accept(self, log, rows, warnings):
        """Check that a sink which has caught up has done nothing else, and begin the next round."""
        found = Counter(v for _, v in rows)
        faults = {
            "never committed": {v for key, v in rows if self._keys.get(v) != key},
            "not skipped as announced": self._skipped & found.keys(),
        }
        if self._row.upserts:
            keys = Counter(key for key, _ in rows)
            faults["in several rows"] = {v for key, v in rows if keys[key] > 1}
            faults["removed"] = {v for v in self._had if self._keys[v] not in keys}
        else:
            faults["removed"] = self._had - found
            if not self._cannot_detect("repeats"):
                faults["repeated"] = {v for v in found if found[v] > max(1, self._had[v], self._repeated[v])}
        assert not described(faults, log), described(faults, log)
        self._excused = (self._excused - log.keys()) | self._lacking(log, rows)
        self._had, self._sought, self._skipped, self._repeated = found, set(), set(), Counter()
        self._recent.clear()


def described(faults, log):
    def coordinates(v):
        return "{}-{}@{}".format(*log[v]) if v in log else f"v={v}"

    return [
        f"{len(some)} {fault}: {' '.join(map(coordinates, sorted(some)[:8]))}" for fault, some in faults.items() if some
    ]
