"""Bad records are found, and good ones are not given up if the destination fails."""

import pytest

from ottla.connect import Bad, Batch, Record
from ottla.connect.tasks.sink import bisect_batch
from ottla.connect.tasks.sink.bisect_batch import write_bisecting


def batch(count: int) -> Batch:
    return Batch(Record("t", number, partition=0, offset=number) for number in range(count))


async def test_one_bad_record_among_many_is_found_and_the_order_stays() -> None:
    written: list[int] = []

    async def write(part: Batch) -> None:
        if any(record.value == 617 for record in part):
            raise ValueError("617")
        written.extend(record.value for record in part)

    done, bad, error = await write_bisecting(write, batch(10_000))
    assert (done, error) == (10_000, None)
    assert [each.record.value for each in bad] == [617]
    assert written == [number for number in range(10_000) if number != 617]


async def test_a_destination_that_goes_away_makes_no_dead_letters() -> None:
    written: list[int] = []

    async def write(part: Batch) -> None:
        if len(part) > 500 or part[0].value >= 500:
            raise ConnectionError("gone")
        written.extend(record.value for record in part)

    done, bad, error = await write_bisecting(write, batch(1_000))
    assert (done, bad) == (500, [])
    assert isinstance(error, ConnectionError)
    assert written == list(range(500))


async def test_a_last_record_that_fails_comes_again() -> None:
    async def write(part: Batch) -> None:
        if any(record.value == 9 for record in part):
            raise ValueError("9")

    done, bad, error = await write_bisecting(write, batch(10))
    assert (done, bad) == (9, []), "nothing says yet that the destination still works"
    assert isinstance(error, ValueError)


@pytest.mark.parametrize("place", [0, 4, 9])
async def test_a_record_that_the_connector_refuses_is_bad_at_once(place: int) -> None:
    calls = 0

    async def write(part: Batch) -> None:
        nonlocal calls
        calls += 1
        for record in part:
            if record.value == place:
                raise Bad(record, "no")

    done, bad, error = await write_bisecting(write, batch(10))
    assert (done, error) == (10, None)
    assert [str(each) for each in bad] == ["no"]
    assert calls <= 4


@pytest.mark.parametrize(
    ("error", "failures"),
    [(ConnectionError, n) for n in range(1, 9)] + [(ConnectionResetError, n) for n in range(1, 6)],
)
async def test_a_destination_that_comes_back_meanwhile_makes_no_dead_letters(
    error: type[Exception], failures: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bisect_batch, "DROP_PAUSE_S", 0.0)
    written: list[int] = []

    async def write(part: Batch) -> None:
        nonlocal failures
        failures -= 1
        if failures >= 0:
            raise error("away")
        written.extend(record.value for record in part)

    done, bad, _ = await write_bisecting(write, batch(8))
    assert bad == []
    assert written == list(range(done))


async def test_a_malformed_record_does_not_affect_those_before_it() -> None:
    async def write(part: Batch) -> None:
        for record in part:
            if record.value == 5:  # the connector recognizes this one without the destination
                raise Bad(record, "no JSON")
        raise RuntimeError("the disk is full")

    done, bad, error = await write_bisecting(write, batch(10))
    assert (done, bad, str(error)) == (0, [], "the disk is full")
