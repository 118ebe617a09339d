from hypothesis import given, strategies as st

from ottla.common.figures import UNKNOWN, Figure, at_least, at_most, exact, figure_of, sum_of


def test_a_figure_is_worded_with_its_bound() -> None:
    figures = exact(1), at_least(1_200), at_most(3), UNKNOWN
    assert [each.text() for each in figures] == ["1", "at least 1,200", "at most 3", "unknown"]
    assert [each.text("job") for each in figures] == [
        "1 job",
        "at least 1,200 jobs",
        "at most 3 jobs",
        "an unknown number of jobs",
    ]


def test_an_unknown_figure_is_null_and_never_zero() -> None:
    assert at_least(0).fields("lag") == {"lag": None, "lag_bound": "unknown"}
    assert at_most(0).fields("lag") == {"lag": 0, "lag_bound": "exact"}
    assert figure_of(0, "unknown") == UNKNOWN
    assert at_most(3).exact_value is None


@st.composite
def measured(draw: st.DrawFn) -> tuple[int, Figure]:
    true, error = draw(st.integers(0, 9)), draw(st.integers(0, 9))
    return true, draw(st.sampled_from([exact(true), at_least(max(0, true - error)), at_most(true + error), UNKNOWN]))


@given(st.lists(measured(), max_size=5))
def test_a_sum_is_true_of_the_true_numbers(parts: list[tuple[int, Figure]]) -> None:
    true, total = sum(each for each, _ in parts), sum_of(each for _, each in parts)
    value = total.value or 0
    assert {"exact": true == value, "at-least": true >= value, "at-most": true <= value, "unknown": True}[total.bound]
    assert (total.bound == "exact") == all(each.bound == "exact" for _, each in parts)
