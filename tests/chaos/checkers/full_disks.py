"""Checks the progress of clients while disks are full, before anybody has freed space. Pure.

| anomaly | meaning |
|---|---|
| full-disk-stops-readers | a read, a commit, a deletion or the end of a job has failed, or has taken long |
| full-disk-stops-workers | a group has not taken a job that was sent before the disks filled, and whose key was free |
| full-disk-stops-writers | the same for a write, although only one disk is full and the others had time to take over |
"""

from collections.abc import Iterable
from math import inf
from typing import Any

from ..history import Fault, Op, Pair, paired
from ..spans import spans_of
from .findings import Findings

ONE, ALL = "full-one", "full-all"
NS = 1_000_000_000
TAKE_OVER_NS, PATIENCE_NS = 15 * NS, 10 * NS
DRAINING_F = frozenset(
    {"poll", "handle", "commit", "fetch", "committed", "job-settle", "trim", "survey", "scan", "key-get", "key-history"}
    | {"access-read", "access-change", "create", "delete", "alter", "list"}
)
WRITING_F = frozenset(
    {"send", "txn", "put", "put-one", "add", "original", "number", "job-send", "key-write", "access-write"}
)


def check_full_disks(ops: Iterable[Op], faults: Iterable[Fault]) -> Findings:
    findings = Findings()
    if not (spans := [each for each in spans_of(faults, 0) if each.fault.kind in (ONE, ALL) and each.fault.effective]):
        return findings
    pairs = paired(ops)
    for fault, end_ns in spans:
        judged = [each for each in pairs if fault.time_ns + TAKE_OVER_NS <= each.begin.time_ns <= end_ns - PATIENCE_NS]
        for f in sorted(DRAINING_F):
            if _are_stuck([each for each in judged if each.begin.f == f]) or _spans(pairs, f, fault.time_ns, end_ns):
                findings.fault("full-disk-stops-readers", f=f, at_ns=fault.time_ns)
        for f in sorted(WRITING_F) if fault.kind == ONE else ():
            if _are_stuck([each for each in judged if each.begin.f == f]) or _spans(pairs, f, fault.time_ns, end_ns):
                findings.fault("full-disk-stops-writers", f=f, at_ns=fault.time_ns)
        for group, value in _untaken(pairs, fault.time_ns, end_ns):
            findings.fault("full-disk-stops-workers", group=group, value=value)
    return findings


def _are_stuck(pairs: list[Pair]) -> bool:
    """Clients crash and give up by themselves, so some operations get no response. Most must get it promptly."""
    is_prompt = [
        each.end is not None
        and each.type != "info"
        and "disk is full" not in (each.end.error or "")
        and each.end.time_ns - each.begin.time_ns <= PATIENCE_NS
        for each in pairs
    ]
    return 4 * sum(is_prompt) < 3 * len(pairs)


def _spans(pairs: list[Pair], f: str, start_ns: int, end_ns: int) -> bool:
    """Return whether an operation has waited from the first seconds of a fault until space was freed."""
    return any(
        each.begin.f == f
        and each.end is not None
        and each.begin.time_ns < start_ns + TAKE_OVER_NS < end_ns <= each.end.time_ns
        for each in pairs
    )


def _untaken(pairs: list[Pair], start_ns: int, end_ns: int) -> list[tuple[str, int]]:
    done = [(each.begin.f, each.end.time_ns, each.value) for each in pairs if each.end and each.type == "ok"]
    sent = {value for f, at_ns, value in done if f == "job-send" and at_ns < start_ns}
    taken = {(job["group"], job["value"]) for f, at_ns, job in done if f == "job-take" and at_ns < end_ns}
    groups = {each.begin.value["group"] for each in pairs if each.begin.f == "job-take"}
    behind = _behind_their_keys(done, start_ns, end_ns)
    return sorted({(group, value) for group in groups for value in sent} - taken - behind)


def _behind_their_keys(done: list[tuple[str, int, Any]], start_ns: int, end_ns: int) -> set[tuple[str, int]]:
    """Return the jobs of ordered queues that follow a job which was taken during the fault, and not finished early."""
    takes = [(at_ns, job) for f, at_ns, job in done if f == "job-take" and "key" in job]
    finished = {
        (job["group"], job["partition"], job["offset"])
        for f, at_ns, job in done
        if f == "job-settle" and job["how"] in ("ack", "reject") and at_ns < end_ns - PATIENCE_NS
    }
    running = {
        (job["group"], job["partition"], job["key"]): job["offset"]
        for at_ns, job in takes
        if start_ns + TAKE_OVER_NS <= at_ns < end_ns and (job["group"], job["partition"], job["offset"]) not in finished
    }
    return {
        (job["group"], job["value"])
        for _, job in takes
        if running.get((job["group"], job["partition"], job["key"]), inf) < job["offset"]
    }
