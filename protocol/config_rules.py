"""Configs of topics and brokers, with Kafka's names, and the values they accept.

The state machine decides commands by these tables, so they never change. They belong to feature level 1;
config_tables.py has the later levels. Error messages are stored in results, so they are replicated state. They quote
with ascii(), because the output of repr() depends on Python's version of Unicode.
"""

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from functools import lru_cache
from typing import NamedTuple

CANONICAL_CONFIGS_LEVEL = 3
"""From this feature level on, configs are stored in canonical form."""
INT_MAX = 2**31 - 1
LONG_MAX = 2**63 - 1

_INTEGER = re.compile(r"\A-?[0-9]{1,19}\Z")
_RATIO = re.compile(r"\A(0(\.[0-9]{1,9})?|1(\.0{1,9})?)\Z")

ConfigKind = str
"""Type of a config as in Kafka's DescribeConfigs: ``int``, ``long``, ``double``, ``string`` or ``list``."""


class ConfigRule(NamedTuple):
    """The values that one config accepts. ``default`` is the value if it is not set, in Kafka's spelling."""

    kind: ConfigKind
    default: str
    low: int = 0
    high: int = 0
    choices: tuple[str, ...] = ()
    description: str = ""  # shown to users

    def validation_error(self, value: str) -> str | None:
        """Return None for a valid value, or else a phrase for the error message, such as "is one of os, ack"."""
        if self.kind in ("int", "long"):
            legal = _INTEGER.match(value) and self.low <= int(value) <= self.high
            return None if legal else f"is a whole number from {self.low} to {self.high}"
        if self.kind == "double":
            return None if _RATIO.match(value) else "is a number from 0 to 1"
        parts = value.split(",") if self.kind == "list" else [value]
        if all(part.strip() in self.choices for part in parts) and len(set(parts)) == len(parts):
            return None
        some = "a comma-separated list of" if self.kind == "list" else "one of"
        return f"is {some} {', '.join(self.choices)}"


def _int(default: int, low: int, description: str, high: int = INT_MAX) -> ConfigRule:
    return ConfigRule("int", str(default), low, high, description=description)


def _long(default: int, low: int, description: str) -> ConfigRule:
    return ConfigRule("long", str(default), low, LONG_MAX, description=description)


def one_of(choices: str, description: str, kind: str = "string") -> ConfigRule:
    """Return the rule for a config with these choices, separated by spaces. The first is the default."""
    named = tuple(choices.split())
    return ConfigRule(kind, named[0], choices=named, description=description)


_DAY_MS = 24 * 3600 * 1000

MIN_INSYNC = "min.insync.replicas"
UNCLEAN = "unclean.recovery"

TOPIC_CONFIGS: Mapping[str, ConfigRule] = {
    "cleanup.policy": one_of(
        "delete compact", "delete old segments, compact to each key's newest record, or both", "list"
    ),
    "compression.type": one_of("producer", "batches are stored as their producer compressed them"),
    "delete.retention.ms": _long(_DAY_MS, 0, "how long a tombstone is kept after the first compaction that finds it"),
    "file.delete.delay.ms": _long(60_000, 0, "the delay before the files of a removed segment or replica are deleted"),
    "flush": one_of("os ack", "ack: a record is acknowledged after an fsync; os: once it is in the page cache"),
    "flush.messages": _long(LONG_MAX, 1, "flush at the latest after this many records; 1 is flush=ack"),
    "flush.ms": _long(LONG_MAX, 0, "flush at the latest this long after an append"),
    "index.interval.bytes": _int(4096, 0, "bytes of log between two index entries"),
    "max.compaction.lag.ms": _long(LONG_MAX, 1, "the longest time until a record is due for compaction"),
    "max.message.bytes": _int(1048588, 1, "the largest batch"),
    "message.timestamp.after.max.ms": _long(3_600_000, 0, "how far ahead of the leader's clock a record may be"),
    "message.timestamp.before.max.ms": _long(LONG_MAX, 0, "how far behind the leader's clock a record may be"),
    "message.timestamp.type": one_of(
        "CreateTime LogAppendTime", "whether timestamps are the producer's or the leader's"
    ),
    "min.cleanable.dirty.ratio": ConfigRule(
        "double", "0.5", description="the uncompacted share of a log at which compaction is due"
    ),
    "min.compaction.lag.ms": _long(0, 0, "the shortest time until a record may be compacted"),
    MIN_INSYNC: _int(1, 1, "how many in-sync replicas an acks=all record needs; unset: 2 where there are 3, else 1"),
    "retention.bytes": _long(-1, -1, "how much of a partition is kept; -1: all"),
    "retention.ms": _long(7 * _DAY_MS, -1, "how long a record is kept; -1: forever"),
    "segment.bytes": _int(1 << 30, 14, "the size at which a new segment is rolled"),
    "segment.index.bytes": _int(10 << 20, 12, "the largest size of a segment's index"),
    "segment.jitter.ms": _long(0, 0, "how much earlier than segment.ms a segment may be rolled, at random"),
    "segment.ms": _long(7 * _DAY_MS, 1, "the age at which a new segment is rolled"),
    UNCLEAN: one_of(
        "last-known-leader manual",
        "without an eligible replica, elect the last known leader, or wait for an operator",
    ),
    "unclean.leader.election.enable": one_of(
        "false", "whether a replica that lacks records may be elected automatically"
    ),
}

TOPIC_DEFAULTS: Mapping[str, str] = {
    "log.cleaner.delete.retention.ms": "delete.retention.ms",
    "log.cleaner.max.compaction.lag.ms": "max.compaction.lag.ms",
    "log.cleaner.min.cleanable.ratio": "min.cleanable.dirty.ratio",
    "log.cleaner.min.compaction.lag.ms": "min.compaction.lag.ms",
    "log.cleanup.policy": "cleanup.policy",
    "log.flush": "flush",
    "log.flush.interval.messages": "flush.messages",
    "log.flush.interval.ms": "flush.ms",
    "log.index.interval.bytes": "index.interval.bytes",
    "log.index.size.max.bytes": "segment.index.bytes",
    "log.message.timestamp.after.max.ms": "message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms": "message.timestamp.before.max.ms",
    "log.message.timestamp.type": "message.timestamp.type",
    "log.retention.bytes": "retention.bytes",
    "log.retention.ms": "retention.ms",
    "log.roll.jitter.ms": "segment.jitter.ms",
    "log.roll.ms": "segment.ms",
    "log.segment.bytes": "segment.bytes",
    "log.segment.delete.delay.ms": "file.delete.delay.ms",
    "message.max.bytes": "max.message.bytes",
    MIN_INSYNC: MIN_INSYNC,
    UNCLEAN: UNCLEAN,
}
"""Broker configs that are the defaults of topic configs, with Kafka's names of both."""

CLUSTER_ONLY = frozenset({MIN_INSYNC, UNCLEAN, "log.flush"})
"""Settings that decide whether a record is safe. They must be the same on every broker."""

BROKER_CONFIGS: Mapping[str, ConfigRule] = {
    **{name: TOPIC_CONFIGS[topic_name] for name, topic_name in TOPIC_DEFAULTS.items()},
    "follower.replication.throttled.rate": _long(
        LONG_MAX, 1, "bytes per second that a broker fetches for replicas being added"
    ),
    "leader.replication.throttled.rate": _long(
        LONG_MAX, 1, "bytes per second that a leader sends to replicas being added"
    ),
    "log.level": one_of("info debug warning error critical", "the log level of a node"),
}

_NOT_ABOVE = (("min.compaction.lag.ms", "max.compaction.lag.ms"), ("segment.jitter.ms", "segment.ms"))


def validation_error(
    configs: Mapping[str, str], rules: Mapping[str, ConfigRule], what: str, level: int = 1
) -> str | None:
    """Return why a command of this feature level refuses the configs, or None. ``what`` is "topic", for example."""
    for key, value in sorted(configs.items()):
        rule = rules.get(key)
        if rule is None:
            return f"{what} config {key[:100]!a} is not supported; {suggestion(key, sorted(rules))}"
        if (should := rule.validation_error(value)) is not None:
            return f"{what} config {key} {should}, not {value[:100]!a}"
    return _conflict_error(configs, level) if what == "topic" else None


def _conflict_error(configs: Mapping[str, str], level: int) -> str | None:
    for low, high in _NOT_ABOVE if level < CANONICAL_CONFIGS_LEVEL else _NOT_ABOVE[:1]:  # Kafka accepts any jitter
        if low in configs and int(configs[low]) > int(configs.get(high, TOPIC_CONFIGS[high].default)):
            return f"topic config {low} must not be above {high}"
    return None


def suggestion(key: str, known: Sequence[str]) -> str:
    """Return ``did you mean ...?`` with the most similar known name, or a list of all if none is similar."""
    nearest = min(known, key=lambda name: (_distance(key[:100], name), name))
    if _distance(key[:100], nearest) <= 4:
        return f"did you mean {nearest}?"
    return f"supported are {', '.join(known)}"


@lru_cache(maxsize=1024)  # one request may have the same misspelt config for thousands of topics
def _distance(left: str, right: str) -> int:
    """Return the Levenshtein distance. It affects replicated results, so it must not vary with a library's version."""
    row = list(range(len(right) + 1))
    for i, a in enumerate(left, 1):
        previous, row = row, [i]
        for j, b in enumerate(right, 1):
            row.append(min(previous[j] + 1, row[j - 1] + 1, previous[j - 1] + (a != b)))
    return row[-1]


# --- config values ----------------------------------------------------------------------------------------------------
# Parses config values as Kafka's ``ConfigDef`` does, and writes them as its DescribeConfigs shows them.
#
# From level 3 on, commands store only these canonical forms. This is part of decisions, and never changes once
# released. Unlike Java, it knows only ASCII digits: the set of the others depends on the version of Unicode.

_BLANKS = "".join(map(chr, range(0x21)))
"""What Java's ``String.trim`` removes."""
_BOOLEANS = ("true", "false")
_ANY_INTEGER = re.compile(r"[+-]?[0-9]+")
_DIGITS_MAX = 19
_DECIMAL = re.compile(r"([+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)[fFdD]?")
_HEXADECIMAL = re.compile(r"([+-]?0[xX](?:[0-9a-fA-F]+(?:\.[0-9a-fA-F]*)?|\.[0-9a-fA-F]+)[pP][+-]?[0-9]{1,9})[fFdD]?")


def canonical_configs(configs: Mapping[str, str], rules: Mapping[str, ConfigRule]) -> dict[str, str]:
    """Return configs with canonical values. Those without a rule stay as they are."""
    return {name: canonical(rules[name], value) if name in rules else value for name, value in configs.items()}


def canonical(rule: ConfigRule, value: str) -> str:
    """Return the canonical form of a config value. An unparsable value is only trimmed, and fails validation later."""
    text = value.strip(_BLANKS)
    if rule.kind in ("int", "long"):
        return _integer(text)
    if rule.kind == "double":
        number = parsed_double(text)
        return text if number is None else _java_double(number)
    if rule.kind == "list":
        parts = elements(text)
        return ",".join(dict.fromkeys(part.strip() for part in parts) if rule.choices and all(parts) else parts)
    if rule.choices:
        text = text.strip()  # earlier levels accept all of Unicode's blanks around a choice
    return text.lower() if rule.default in _BOOLEANS and text.lower() in _BOOLEANS else text


def elements(value: str) -> list[str]:
    """Split a comma-separated config value into trimmed elements. A blank value gives an empty list."""
    return [part.strip(_BLANKS) for part in value.split(",")] if value.strip(_BLANKS) else []


def parsed_double(text: str) -> float | None:
    """Parse a number as Java's ``Double.parseDouble`` does. Returns None if it is invalid or not finite."""
    try:
        if found := _DECIMAL.fullmatch(text):
            number = float(found[1])
        elif found := _HEXADECIMAL.fullmatch(text):
            number = float.fromhex(found[1])
        else:
            return None
    except OverflowError:
        return None
    return number if abs(number) != float("inf") else None


def _integer(text: str) -> str:
    digits = text.lstrip("+-").lstrip("0") or "0"
    if not _ANY_INTEGER.fullmatch(text) or len(digits) > _DIGITS_MAX:
        return text
    return f"-{digits}" if text[0] == "-" and digits != "0" else digits


def _java_double(number: float) -> str:
    """Return a number as ``Double.toString`` writes it: the fewest digits that identify it, but at least two."""
    if number == 0 or 1e-3 <= abs(number) < 1e7:
        return repr(number)
    digits = len("".join(map(str, Decimal(repr(number)).as_tuple().digits)).rstrip("0"))
    mantissa, _, exponent = f"{number:.{max(digits, 2) - 1}e}".partition("e")
    return f"{mantissa}E{int(exponent)}"
