"""Long work on the event loop gives others their turns, and loses nothing."""

import asyncio
from collections.abc import Iterator

from ottla.common.scheduling import in_slices


async def test_others_run_while_steps_are_taken() -> None:
    others_ran = asyncio.Event()
    asyncio.get_running_loop().call_soon(others_ran.set)

    def steps() -> Iterator[int]:
        number = 0
        while not others_ran.is_set():
            yield number
            number += 1
        yield -1

    taken = [step async for some in in_slices(steps()) for step in some]
    assert taken == [*range(len(taken) - 1), -1]


async def test_no_steps_are_one_empty_list() -> None:
    assert [some async for some in in_slices([])] == [[]]
