"""Long work on the event loop gives others their turns, and loses nothing."""

import asyncio
from collections.abc import Iterator

from ottla.common.scheduling import TurnLimit, in_slices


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


async def test_tasks_that_arrive_together_begin_in_several_turns_and_in_their_order() -> None:
    limit, begun = TurnLimit(4), []

    async def work(number: int) -> None:
        await limit.admit(lambda: 2)
        begun.append(number)

    tasks, counts = [asyncio.create_task(work(number)) for number in range(7)], [0]
    for number in range(7, 30):
        await asyncio.sleep(0)
        counts.append(len(begun))
        tasks.append(asyncio.create_task(work(number)))
        if number == 7:
            tasks[5].cancel()
    await asyncio.wait(tasks)
    assert begun == [number for number in range(30) if number != 5]
    assert max(counts[at + 1] - counts[at] for at in range(len(counts) - 1)) == 2
