"""Checks that the results of a streams application agree with its inputs, each of which counts once. Pure.

Operations: ``number``, a record that was written; ``results``, at the end: all inputs, outputs and one store. Each is a
list of keys and values, in the order of each partition.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Any

from ..group.streamer import RESIDUES
from ..history import Op, paired
from .findings import Findings

CALCULATED_F = frozenset(("number", "results"))

Pairs = list[tuple[int, int]]


def check_calculated(ops: Iterable[Op]) -> Findings:
    """``wrong-count``, ``wrong-sum``, ``wrong-window``, ``wrong-store``: an output or a store has other values.

    The expected ones are those of a program that reads the inputs once. ``lost-number``: the inputs lack an
    acknowledged record.
    """
    findings = Findings()
    done = [pair for pair in paired(op for op in ops if op.f in CALCULATED_F) if pair.type == "ok"]
    acknowledged = {pair.begin.value["value"] for pair in done if pair.begin.f == "number"}
    for pair in done:
        if pair.begin.f == "results":
            for value in sorted(acknowledged.difference(value for _, value in pair.value["numbers"])):
                findings.fault("lost-number", value=value)
            _check(pair.value, findings)
    return findings


def _check(found: dict[str, Any], findings: Findings) -> None:
    numbers: Pairs = found["numbers"]
    counts = Counter(key for key, _ in numbers)
    _compare(
        "wrong-count", _by_key(found["counts"]), {key: list(range(1, n + 1)) for key, n in counts.items()}, findings
    )
    store = {key: value for key, value in found["store"] if value is not None}
    _compare("wrong-store", store, dict(counts), findings)
    totals, rows = Counter[int](), Counter[int]()
    for _, value in numbers:
        totals[value % RESIDUES] += value
        rows[value % RESIDUES] += 1
    sums = {key: (max(values), len(values)) for key, values in _by_key(found["sums"]).items()}
    _compare("wrong-sum", sums, {key: (totals[key], n) for key, n in rows.items()}, findings)
    # The end of a window depends on the time when its records come, so some may be late. None is lost or counted twice.
    windowed = Counter(key for key, _ in found["late"])
    for key, count in found["windows"]:
        windowed[key] += count
    _compare("wrong-window", dict(windowed), dict(counts), findings)


def _by_key(pairs: Pairs) -> dict[int, list[int]]:
    found: defaultdict[int, list[int]] = defaultdict(list)
    for key, value in pairs:
        found[key].append(value)
    return dict(found)


def _compare(kind: str, found: dict[int, Any], expected: dict[int, Any], findings: Findings) -> None:
    for key in sorted(found.keys() | expected.keys()):
        if found.get(key) != expected.get(key):
            findings.fault(kind, key=key, found=_short(found.get(key)), expected=_short(expected.get(key)))


def _short(value: Any) -> str:
    return repr(value)[:200]
