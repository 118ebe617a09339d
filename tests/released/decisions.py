"""What the quorum of a release decides by: its config tables, and the transcripts that it came with.

python -m tests.released.decisions COMMIT LEVEL TRANSCRIPTS     # once, with that release installed
"""

import hashlib
import json
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ottla.protocol.config_rules import ConfigRule
from ottla.protocol.config_tables import tables_at
from ottla.protocol.group_configs import group_configs_at

from .surface import text_of_sections

FILE = "decisions.json"
VALUES = (
    *("", " ", "0", "1", "-1", "-2", "+5", " 5", "007", "1000", "2147483648", "0.5", ".5", "1e-2", "true", "False"),
    *("delete", " compact", "delete,compact", "delete,delete", "gzip", "ack", "manual", "*", "0:1, 1:1", "0:1,", "a,b"),
    *("a, b", "dlq.a", "earliest", "by_duration:PT1H", "restored:0a"),
)
_UNRECORDED = {"auto.balance", "auto.balance.away.ms", "auto.balance.disk.percent", "auto.balance.moves.max"}
"""These are for the whole cluster only, too, but the files of 0.2.0 and 0.3.0 do not list them."""


def describe_tables(level: int) -> dict[str, Any]:
    """Return each rule of a level: its default, its range, and a digest of its verdicts on VALUES."""
    tables = tables_at(level)
    found = _rules("topic", tables.topic) | _rules("broker", tables.broker)
    if level > 1:
        found |= _rules("group", group_configs_at(level))
    cluster_only = sorted(tables.cluster_only - _UNRECORDED)
    return found | {"defaults": dict(tables.defaults), "cluster only": cluster_only}


def _rules(what: str, rules: Mapping[str, ConfigRule]) -> dict[str, Any]:
    return {
        f"{what} {name}": [rule.kind, rule.default, rule.low, rule.high, list(rule.choices), _verdicts(rule)]
        for name, rule in sorted(rules.items())
    }


def _verdicts(rule: ConfigRule) -> str:
    return digest_of(json.dumps([rule.validation_error(value) for value in VALUES]))


def digest_of(text: str) -> str:
    """Return a short digest."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def transcript_digest(path: Path) -> str:
    """Return the digest of a transcript's commands and results. Its comments may be reworded."""
    return digest_of("\n".join(line for line in path.read_text().splitlines() if line.startswith(("{", "----"))))


def _record(commit: str, newest: str, transcripts: str) -> None:
    sections = {str(level): describe_tables(level) for level in range(1, int(newest) + 1)}
    sections["transcripts"] = {path.name: transcript_digest(path) for path in sorted(Path(transcripts).glob("*.txt"))}
    with (Path(__file__).parent / commit / FILE).open("x") as written:
        written.write(text_of_sections(sections))


if __name__ == "__main__":
    _record(*sys.argv[1:])
