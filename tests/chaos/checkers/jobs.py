"""Checks the promises of a queue: no job is lost, held by two workers, or handed out after its end. Pure.

Operations: ``job-send`` of a value; ``job-take``, which ends with the job; ``job-settle``, its worker's word about it;
``job-rest``, at the end: the dead letters. Jobs have keys only in an ordered queue.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from itertools import pairwise
from typing import Any

from ..history import Op, Pair, paired
from .findings import Findings

JOBS_F = frozenset(("job-send", "job-take", "job-settle", "job-rest"))
ATTEMPTS = 4
SECOND = 1_000_000_000

Place = tuple[str, int, int]
"""A job: the group, the partition and the offset."""


def check_jobs(ops: Iterable[Op]) -> Findings:
    """Judge a history.

    ``lost-job``: neither acknowledged nor dead. ``resurrected``: handed out after its acknowledgement was confirmed.
    ``two-holders``, ``taking-twice``, ``count-torn``, ``limit-ignored``, ``early-death``, ``phantom-job``.
    ``key-held-twice``: two jobs of a key were locked at once. ``out-of-order``: one began before its predecessor's end.
    """
    findings = Findings()
    pairs = list(paired(op for op in ops if op.f in JOBS_F))
    sent = {pair.begin.value: pair.type for pair in pairs if pair.begin.f == "job-send"}
    takes: defaultdict[Place, list[Pair]] = defaultdict(list)
    words: defaultdict[Place, list[Pair]] = defaultdict(list)
    rest: list[dict[str, Any]] | None = None
    for pair in pairs:
        if pair.begin.f == "job-take" and pair.type == "ok":
            takes[_place(pair.value)].append(pair)
        elif pair.begin.f == "job-settle":
            words[_place(pair.begin.value)].append(pair)
        elif pair.begin.f == "job-rest" and pair.type == "ok":
            rest = pair.value["dead"]
    for place in sorted(takes):
        _check_job(place, takes[place], words[place], sent, findings)
    if rest is not None:
        _check_end(sent, takes, words, rest, findings)
        _check_keys(takes, words, rest, findings)
    return findings


def _place(value: dict[str, Any]) -> Place:
    return value["group"], value["partition"], value["offset"]


def _check_job(place: Place, takes: list[Pair], words: list[Pair], sent: dict[int, str], findings: Findings) -> None:
    takes = sorted(takes, key=lambda pair: pair.end.time_ns)  # type: ignore[union-attr]
    if takes[0].value["value"] not in sent:
        findings.fault("phantom-job", job=place, value=takes[0].value["value"])
    numbers = Counter(pair.value["taking"] for pair in takes)
    if twice := [taking for taking, count in numbers.items() if count > 1]:
        findings.fault("taking-twice", job=place, takings=twice)
    if any(pair.value["attempt"] > ATTEMPTS for pair in takes):
        findings.fault("limit-ignored", job=place, attempts=max(pair.value["attempt"] for pair in takes))
    for before, after in pairwise(takes):
        _check_lock(place, before, after, words, findings)
        _check_count(place, before, after, words, findings)
    for word in words:
        if word.type != "ok" or word.begin.value["how"] != "ack":
            continue
        taking = word.begin.value["taking"]
        later = [pair for pair in takes if pair.value["taking"] > taking]
        # An older worker's acknowledgement is accepted too, once the job is finished.
        done_since = [
            other
            for other in words
            if other.begin.value["how"] in ("ack", "reject", "retry")
            and other.begin.value["taking"] > taking
            and other.begin.time_ns < word.end.time_ns  # type: ignore[union-attr]
        ]
        if later and not done_since:
            findings.fault(
                "resurrected", job=place, acknowledged=taking, taken=[pair.value["taking"] for pair in later]
            )


def _check_lock(place: Place, before: Pair, after: Pair, words: list[Pair], findings: Findings) -> None:
    """Check that a lock lasts from its answer on, and ends earlier only on its worker's request."""
    assert before.end is not None
    assert after.end is not None
    until_ns = before.end.time_ns + int(before.value["left_s"] * SECOND)
    let_go = any(
        word.begin.value["taking"] == before.value["taking"]
        and word.begin.value["how"] != "renew"
        and word.begin.time_ns <= after.end.time_ns
        for word in words
    )
    if after.end.time_ns < until_ns and not let_go:
        findings.fault("two-holders", job=place, takings=[before.value["taking"], after.value["taking"]])


def _check_count(place: Place, before: Pair, after: Pair, words: list[Pair], findings: Findings) -> None:
    """Check the attempts. A taken job that was given back before its work began does not count as one."""
    if after.value["taking"] != before.value["taking"] + 1:
        return  # a job that was taken meanwhile for a worker that never got it
    output = [word for word in words if word.begin.value["taking"] == before.value["taking"]]
    given_back = any(
        word.begin.value["how"] == "give_back" and word.type == "ok" and word.end.time_ns <= after.end.time_ns  # type: ignore[union-attr]
        for word in output
    )
    if given_back and after.value["attempt"] != before.value["attempt"]:
        findings.fault("count-torn", job=place, attempts=[before.value["attempt"], after.value["attempt"]])


def _check_keys(
    takes: dict[Place, list[Pair]], words: dict[Place, list[Pair]], rest: list[dict[str, Any]], findings: Findings
) -> None:
    dead = {_place(each) for each in rest}
    by_key: defaultdict[tuple[str, int, str], set[Place]] = defaultdict(set)
    for job in (*rest, *(pairs[0].value for pairs in takes.values())):
        if "key" in job:
            by_key[job["group"], job["partition"], job["key"]].add(_place(job))
    for places in by_key.values():
        for before, after in pairwise(sorted(places)):
            if not takes.get(after):
                continue
            began_ns = min(pair.end.time_ns for pair in takes[after])  # type: ignore[union-attr]
            said = [(word.begin.value["how"], word.type, word.begin.time_ns) for word in words.get(before, [])]
            is_done = any(how == "ack" and kind != "fail" and at_ns <= began_ns for how, kind, at_ns in said)
            was_renewed = any(how == "renew" and kind == "ok" and at_ns > began_ns for how, kind, at_ns in said)
            if was_renewed or not (is_done or before in dead):
                findings.fault("out-of-order", job=after, predecessor=before)
        locks = sorted(
            (*_lock_of(pair, words.get(place, [])), place) for place in places for pair in takes.get(place, [])
        )
        for (_, until_ns, holder), (from_ns, _, other) in pairwise(locks):
            if from_ns < until_ns and holder != other:
                findings.fault("key-held-twice", jobs=[holder, other])


def _lock_of(take: Pair, words: list[Pair]) -> tuple[int, int]:
    """Return from when and until when a worker knows that it has a job."""
    assert take.end is not None
    own = [word.begin for word in words if word.begin.value["taking"] == take.value["taking"]]
    ends = [word.time_ns for word in own if word.value["how"] != "renew"]
    return take.end.time_ns, min([take.end.time_ns + int(take.value["left_s"] * SECOND), *ends])


def _check_end(
    sent: dict[int, str],
    takes: dict[Place, list[Pair]],
    words: dict[Place, list[Pair]],
    rest: list[dict[str, Any]],
    findings: Findings,
) -> None:
    dead: defaultdict[str, set[int]] = defaultdict(set)
    for dead_letter in rest:
        dead[dead_letter["group"]].add(dead_letter["value"])
        rejected = any(word.begin.value["how"] == "reject" for word in words.get(_place(dead_letter), []))
        if dead_letter["attempts"] < ATTEMPTS and not rejected:
            findings.fault("early-death", job=_place(dead_letter), attempts=dead_letter["attempts"])
    groups = sorted({group for group, _, _ in takes} | set(dead))
    finished: defaultdict[str, set[int]] = defaultdict(set)
    for place, pairs in takes.items():
        if any(word.begin.value["how"] == "ack" and word.type != "fail" for word in words.get(place, [])):
            finished[place[0]].add(pairs[0].value["value"])
    for group in groups:
        for value, kind in sorted(sent.items()):
            if kind == "ok" and value not in finished[group] and value not in dead[group]:
                findings.fault("lost-job", group=group, value=value)
