"""None and NaN in the figures of ``agg`` and in rankings."""

import math
from datetime import timedelta
from decimal import Decimal
from functools import reduce
from itertools import permutations

import pytest

from ottla.streams import App, Collect, Count, Distinct, First, Last, Max, Mean, Min, Sum, Top, tumbling

NAN = math.nan


def state_of(figure, values):
    return reduce(figure.add, values, figure.initial)


@pytest.mark.parametrize(
    ("figure", "values", "expected"),
    [
        (Sum(), (None, 5, 2), 7),
        (Sum(), (None,), 0),
        (Sum(), (None, timedelta(1)), timedelta(1)),
        (Mean(), (None, 5, 2), 3.5),
        (Mean(), (None,), None),
        (Mean(), (None, timedelta(1)), timedelta(1)),
        (Min(), (None, NAN, 5.0, 2), 2),
        (Min(), (None, NAN), NAN),
        (Min(), (Decimal("NaN"), Decimal(2)), Decimal(2)),
        (Max(), (None, NAN, math.inf, 2), NAN),
        (Max(), (None, 5, 2), 5),
        (Max(), ((1, NAN), (1, 3), (0, None), (0, 1)), (1, NAN)),
        (Top(2), (None, 1, NAN, 5, 9), [NAN, 9]),
        (Top(2), (None,), []),
        (Top(1, ties=True), (NAN, float("nan"), 1), [NAN, NAN]),
        (Top(2, by="v"), ({"v": None}, {"v": 1}), [{"v": 1}]),
    ],
)
def test_none_is_ignored_and_nan_is_the_largest_in_any_order(figure, values, expected):
    for order in permutations(values):
        for cut in range(len(order) + 1):
            state = figure.merge(state_of(figure, order[:cut]), state_of(figure, order[cut:]))
            assert repr(figure.result(state)) == repr(expected), (order, cut)


@pytest.mark.parametrize(
    ("figure", "expected"), [(Count(), 3), (Distinct(), 2), (Collect(), [None, 5, None]), (First(), 5), (Last(), None)]
)
def test_none_in_the_other_aggregates(figure, expected):
    assert figure.result(state_of(figure, (None, 5, None))) == expected


def test_a_ranking_ignores_none_and_begins_with_nan():
    app, values = App("test", idle="10s"), (None, 1.0, NAN, 5.0, 3.0, 9.0)
    largest = (
        app.stream("in", key=str, value=int).window(tumbling("1m", grace=0)).agg("most", v=Max(values.__getitem__))
    )
    largest.top("top", 2, by="v").final().map(lambda pairs: "".join(key for key, _ in pairs)).to("out")
    with app.test() as world:
        for place, key in enumerate("abcdef"):
            world.send("in", place, key=key)
        world.advance("10m")
        assert world.read("out") == [("all", "cf")]
