"""The checker of copies: each anomaly is found."""

import pytest

from .checkers.copied import check_copy
from .history import History

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("originals", "copies", "found"),
    [
        ([1, 2, 3], [1, 2, 3], set()),
        ([1, 2, 3], [1, 3], {"lost-copy"}),
        ([1, 2, 3], [1, 2, 2, 3], {"second-copy"}),
        ([1, 2], [1, 2, 9], {"invented-copy"}),
        ([1, 2, 3], [2, 1, 3], {"disorderly-copy"}),
    ],
)
def test_a_copy_has_every_record_once_and_in_order(originals, copies, found) -> None:
    history = History(lambda: 0)
    history.complete(history.invoke(1, "compare", {}), "ok", {"partitions": [[[7], [7]], [originals, copies]]})
    assert check_copy(history.ops).errors.keys() == found


@pytest.mark.parametrize(("outcome", "found"), [("ok", {"lost-original"}), ("info", set())])
def test_an_acknowledged_record_is_among_the_originals(outcome, found) -> None:
    history = History(lambda: 0)
    history.complete(history.invoke(2, "original", {"partition": 0, "value": 8}), outcome)
    history.complete(history.invoke(1, "compare", {}), "ok", {"partitions": [[[7], [7]]]})
    assert check_copy(history.ops).errors.keys() == found
