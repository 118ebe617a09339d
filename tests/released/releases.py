"""The frozen releases, and what they have recorded."""

import json
from pathlib import Path

HERE = Path(__file__).parent
COMMITS = sorted(path.parent.name for path in HERE.glob("*/program.py"))
LEVELS = {"6aea680": 1, "aedb104": 2, "6f1a666": 3, "ec5eefca": 4, "c749584b": 5, "a386b790": 6}
"""The level at which each release founds a cluster."""
LAST = list(LEVELS)[-1]
"""The only release whose nodes and programs run beside this version. Only its data waits for a finalization."""
TYPED_RECORDS = {path.parent.name: json.loads(path.read_text()) for path in sorted(HERE.glob("*/typed_records.json"))}


def archive_of(commit, recording):
    return HERE / commit / f"{recording}.tgz"


def with_recording(recording):
    """Return the releases that have a recording of record.py, from the newest one."""
    commits = [commit for commit in reversed(LEVELS) if archive_of(commit, recording).exists()]
    assert LAST in commits, f"{LAST} lacks the recording {recording}"
    return commits
