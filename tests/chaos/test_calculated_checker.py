"""The checker of streams applications: each anomaly is found."""

import pytest

from .checkers.calculated import check_calculated
from .history import History

pytestmark = pytest.mark.slow

RIGHT = {
    "numbers": [(1, 10), (1, 11), (2, 15)],
    "counts": [(1, 1), (2, 1), (1, 2)],
    "store": [(1, 2), (2, 1)],
    "sums": [(0, 10), (1, 11), (0, 25)],
    "windows": [(1, 1), (2, 1)],
    "late": [(1, 11)],
}


@pytest.mark.parametrize(
    ("changes", "found"),
    [
        ({}, set()),
        ({"counts": [(1, 1), (2, 1)]}, {"wrong-count"}),
        ({"counts": [(1, 1), (1, 1), (2, 1), (1, 2)]}, {"wrong-count"}),
        ({"store": [(1, 3), (2, 1)]}, {"wrong-store"}),
        ({"sums": [(0, 10), (1, 11), (0, 25), (0, 25)]}, {"wrong-sum"}),
        ({"sums": [(0, 10), (1, 11), (0, 35)]}, {"wrong-sum"}),
        ({"windows": [(1, 1), (2, 1), (2, 1)]}, {"wrong-window"}),
        ({"late": []}, {"wrong-window"}),
    ],
)
def test_results_are_compared_with_the_inputs(changes, found) -> None:
    history = History(lambda: 0)
    history.complete(history.invoke(1, "results", {}), "ok", RIGHT | changes)
    assert check_calculated(history.ops).errors.keys() == found


@pytest.mark.parametrize(("outcome", "found"), [("ok", {"lost-number"}), ("info", set())])
def test_an_acknowledged_number_is_among_the_inputs(outcome, found) -> None:
    history = History(lambda: 0)
    history.complete(history.invoke(2, "number", {"key": 1, "value": 12}), outcome)
    history.complete(history.invoke(1, "results", {}), "ok", RIGHT)
    assert check_calculated(history.ops).errors.keys() == found
