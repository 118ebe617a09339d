"""The checker of full disks lets a job of an ordered queue wait only while its key is in use."""

import pytest

from .checkers.full_disks import NS, ONE, check_full_disks
from .history import Fault, History

FAULTS = [Fault(10 * NS, ONE, "start", ["b1"]), Fault(50 * NS, ONE, "end", ["b1"])]


@pytest.mark.parametrize(
    ("taken_s", "acknowledged_s", "second_key", "is_valid"),
    [(45, 55, "a", True), (30, 45, "a", True), (30, 31, "a", False), (12, 55, "a", False), (45, 55, "b", False)],
    ids=["running", "just-finished", "long-finished", "not-taken-again", "other-key"],
)
def test_a_job_that_is_taken_only_after_the_fault(taken_s, acknowledged_s, second_key, is_valid):
    first = {"group": "g", "partition": 0, "offset": 0, "value": 0, "key": "a"}
    second = first | {"offset": 1, "value": 1, "key": second_key}
    history = History(lambda: 0)
    for at_s, f, value in [
        (1, "job-send", 0),
        (2, "job-send", 1),
        (taken_s, "job-take", first),
        (acknowledged_s, "job-settle", first | {"how": "ack"}),
        (60, "job-take", second),
    ]:
        history.tell(at_s * NS, 1, "invoke", f, value)
        history.tell(at_s * NS, 1, "ok", f, value)
    assert set(check_full_disks(history.ops, FAULTS).errors) == (set() if is_valid else {"full-disk-stops-workers"})
