"""Checks that a topic was copied exactly once. Pure.

Operations: ``original``, a record that was written; ``compare``, at the end: the values of both topics by partition.
"""

from collections import Counter
from collections.abc import Iterable

from ..history import Op, paired
from .findings import Findings

COPY_F = frozenset(("original", "compare"))


def check_copy(ops: Iterable[Op]) -> Findings:
    """Judge a history.

    * ``lost-original``: an acknowledged record is not among the originals;
    * ``lost-copy``: a record was not copied;
    * ``second-copy``: a record was copied twice;
    * ``invented-copy``: nobody wrote the record;
    * ``disorderly-copy``: the copies have another order than the originals.
    """
    findings = Findings()
    done = [pair for pair in paired(op for op in ops if op.f in COPY_F) if pair.type == "ok"]
    acknowledged = [pair.begin.value for pair in done if pair.begin.f == "original"]
    for pair in done:
        if pair.begin.f != "compare":
            continue
        for partition, (originals, copies) in enumerate(pair.value["partitions"]):
            written = {each["value"] for each in acknowledged if each["partition"] == partition}
            for value in sorted(written.difference(originals)):
                findings.fault("lost-original", partition=partition, value=value)
            _compare(partition, originals, copies, findings)
    return findings


def _compare(partition: int, originals: list[int], copies: list[int], findings: Findings) -> None:
    if originals == copies:
        return
    copied, written = Counter(copies), set(originals)
    wrong = (
        ("lost-copy", [value for value in originals if value not in copied]),
        ("second-copy", [value for value, times in copied.items() if times > 1]),
        ("invented-copy", [value for value in copied if value not in written]),
    )
    for kind, values in wrong:
        for value in values:
            findings.fault(kind, partition=partition, value=value)
    if not any(values for _, values in wrong):
        findings.fault("disorderly-copy", partition=partition)
