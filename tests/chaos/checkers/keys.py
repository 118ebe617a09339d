"""Checks reads by key and conditional appends. A record is ``[offset, value]``, and no value is sent twice.

Every operation names its ``topic``, and the first three their ``key``:

- ``key-get``, ``key-history``: end with ``records``.
- ``key-write``: ``values``, and ``after``: an offset, "new", or null for a plain send. It ends with ``conflict``, and
  the ``offset`` of its last record or of the conflict. A value of the ledger is ``NUMBER:AMOUNT``.
- ``key-trim``: deletes the records ``below`` an offset.
- ``key-scan``: after all writes, it ends with each key's records as a consumer has ``scanned`` them, and its
  ``histories``.

Findings:

- ``not-linearizable``: no order of a key's operations explains their responses (key_register.py).
- ``refused-write``, ``phantom-record``: a record was read whose write was refused, or that nobody sent with this key.
- ``duplicate``: a value has two offsets. ``deleted-record``: a record was read after its deletion was confirmed.
- ``history-differs``: a history is not what the consumer has read. In the ledger, each one must be a prefix of that.
- Only in the ledger, which keeps all records: ``lost-write``; ``torn-write``, of which only some records are stored;
  ``condition-ignored``; ``overdrawn``; ``wrong-sum``.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Any

from ..history import Op, Pair, paired
from .findings import Findings
from .key_register import NO_RECORD, Call, Newest, TooHard, first_unexplained

KEYS_F = frozenset(("key-get", "key-history", "key-write", "key-trim", "key-scan"))
COMPACTED, EXPIRING, LEDGER = "registers", "expiring", "ledger"
RETAINED = 6
"""So many committed records stay in EXPIRING. Its ``retention.bytes`` has room for more, which may be uncommitted."""

Records = list[list[Any]]


def amount_of(value: str) -> int:
    """Return what a record of the ledger adds to its account."""
    return int(value.partition(":")[2])


def check_keys(ops: Iterable[Op]) -> Findings:
    findings, topics = Findings(), defaultdict[str, list[Pair]](list)
    for pair in paired(ops):
        topics[pair.value["topic"]].append(pair)
    for topic, pairs in topics.items():
        _check_registers(topic, pairs, findings)
        _check_records(pairs, findings)
        for scan in _ok(pairs, "key-scan"):
            for key, records in scan.value["scanned"].items():
                if (history := scan.value["histories"][key]) != records:
                    findings.fault("history-differs", topic=topic, key=key, history=history, scanned=records)
            if topic == LEDGER:
                _check_ledger(pairs, scan.value["scanned"], findings)
    return findings


def _ok(pairs: list[Pair], *fs: str) -> list[Pair]:
    return [pair for pair in pairs if pair.type == "ok" and pair.begin.f in fs]


def _writes(pairs: list[Pair]) -> list[Pair]:
    return [pair for pair in pairs if pair.begin.f == "key-write"]


def _is_acknowledged(write: Pair) -> bool:
    return write.type == "ok" and not write.value["conflict"]


def _is_refused(write: Pair) -> bool:
    return write.type != "info" and not _is_acknowledged(write)


def _end_of(pair: Pair) -> float:
    return math.inf if pair.end is None or pair.type == "info" else pair.end.index


# --- registers --------------------------------------------------------------------------------------------------------


def _check_registers(topic: str, pairs: list[Pair], findings: Findings) -> None:
    calls = defaultdict[str, list[Call]](list)
    for pair in pairs:
        if "key" in pair.value and pair.type != "fail" and (pair.type == "ok" or pair.begin.f == "key-write"):
            kept_from = _kept_from(pairs, _end_of(pair)) if topic == EXPIRING else 0
            call = Call(pair.begin.index, _end_of(pair), *_response(pair), pair.value.get("after"), kept_from)
            calls[pair.value["key"]].append(call._replace(loses_tombstones=topic == COMPACTED))
    for key, each in calls.items():
        try:
            if (stuck := first_unexplained(each)) is not None:
                findings.fault("not-linearizable", topic=topic, key=key, index=stuck.begin, response=stuck.kind)
        except TooHard:
            findings.fault("too-hard", topic=topic, key=key)


def _response(pair: Pair) -> tuple[str, Newest]:
    value = pair.value
    if pair.begin.f != "key-write":
        return pair.begin.f.removeprefix("key-"), Newest(*value["records"][-1]) if value["records"] else NO_RECORD
    if pair.type == "info":
        return "unknown", Newest(None, value["values"][-1])
    if value["conflict"]:
        return "conflict", NO_RECORD if value["offset"] is None else Newest(value["offset"], None)
    return "stored", Newest(value["offset"], value["values"][-1])


def _kept_from(pairs: list[Pair], index: float) -> float:
    """Return the offset from which no record can have been deleted at this index of the history."""
    trims = [each.value["below"] for each in pairs if each.begin.f == "key-trim" and each.begin.index < index]
    stored = [each for each in _writes(pairs) if _is_acknowledged(each)]
    unknown = sum(len(each.value["values"]) for each in _writes(pairs) if each.type == "info")
    last_end = 1 + max((each.value["offset"] for each in stored), default=-1) + unknown
    end = min((each.value["offset"] for each in stored if each.begin.index > index), default=last_end)
    return max([0, end - RETAINED, *trims])


# --- records ----------------------------------------------------------------------------------------------------------


def _reads(pairs: list[Pair]) -> Iterator[tuple[Pair, str, Records]]:
    for pair in _ok(pairs, "key-get", "key-history"):
        yield pair, pair.value["key"], pair.value["records"]
    for pair in _ok(pairs, "key-scan"):
        for key, records in pair.value["scanned"].items():
            yield pair, key, records


def _check_records(pairs: list[Pair], findings: Findings) -> None:
    """Check each record that was read against the write of its value."""
    writes = {(each.value["key"], value): each for each in _writes(pairs) for value in each.value["values"]}
    offsets = {
        value: offset
        for each in filter(_is_acknowledged, _writes(pairs))
        for offset, value in enumerate(each.value["values"], each.value["offset"] + 1 - len(each.value["values"]))
    }
    trims = _ok(pairs, "key-trim")
    for read, key, records in _reads(pairs):
        start = max((each.value["below"] for each in trims if _end_of(each) < read.begin.index), default=0)
        for offset, value in records:
            about = {"topic": read.value["topic"], "key": key, "index": read.begin.index, "record": [offset, value]}
            if offset < start:
                findings.fault("deleted-record", **about)
            if (key, value) not in writes:
                findings.fault("phantom-record", **about)
            elif value is not None and _is_refused(writes[key, value]):
                findings.fault("refused-write", **about)
            elif value is not None and offsets.setdefault(value, offset) != offset:
                findings.fault("duplicate", **about, other=offsets[value])


# --- the ledger -------------------------------------------------------------------------------------------------------


def _check_ledger(pairs: list[Pair], accounts: dict[str, Records], findings: Findings) -> None:
    for read in _ok(pairs, "key-history"):
        key, records = read.value["key"], read.value["records"]
        if records != accounts[key][: len(records)]:
            findings.fault("history-differs", topic=LEDGER, key=key, index=read.begin.index)
    for key, records in accounts.items():
        if (lowest := min(accumulate(amount_of(value) for _, value in records), default=0)) < 0:
            findings.fault("overdrawn", key=key, balance=lowest)
    expected = 0
    for write in _writes(pairs):
        is_stored = _check_booking(write, accounts[write.value["key"]], findings)
        if _is_acknowledged(write) or (is_stored and write.type == "info"):
            expected += sum(map(amount_of, write.value["values"]))
    if (total := sum(amount_of(value) for records in accounts.values() for _, value in records)) != expected:
        findings.fault("wrong-sum", total=total, expected=expected)


def _check_booking(write: Pair, records: Records, findings: Findings) -> bool:
    """Return whether the account has any record of the write."""
    values, about = write.value["values"], {"key": write.value["key"], "index": write.begin.index}
    first = next((at for at, (_, value) in enumerate(records) if value in values), None)
    if first is None:
        if _is_acknowledged(write):
            findings.fault("lost-write", **about)
        return False
    if records[first : first + len(values)] != [list(each) for each in enumerate(values, records[first][0])]:
        findings.fault("torn-write", **about)
    if write.value["after"] != (records[first - 1][0] if first else "new"):
        findings.fault("condition-ignored", **about)
    return True
