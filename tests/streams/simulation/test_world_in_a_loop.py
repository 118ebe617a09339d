"""``app.test()`` where an event loop runs already: in asynchronous tests, and in notebooks."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from ottla.streams import App, StepFailed


async def test_a_world_runs_in_an_asynchronous_test_and_in_its_thread() -> None:
    async def square(number: int) -> int:
        await asyncio.sleep(1)
        return database.execute("select ? * ?", (number, number)).fetchone()[0] // number * number

    app = App("squares")
    app.stream("in", value=int).map(square).to("out")
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    with closing(sqlite3.connect(":memory:")) as database, app.test() as world:
        world.send("in", 3)
        await asyncio.sleep(0)
        assert world.read("out") == [(None, 9)]
        world.send("in", 0)
        with pytest.raises(StepFailed, match="ZeroDivisionError"):
            world.read("out")
    assert (asyncio.get_running_loop(), asyncio.current_task()) == (loop, task)


CELLS = (
    """
import asyncio
from ottla.streams import App

async def upper(word):
    await asyncio.sleep(1)
    return word.upper()

app = App("words")
app.stream("words", value=str).map(upper).key_by(str, key=str).count("counts").to("out")
with app.test() as world:
    world.send("words", "a")
    assert world.read("out") == [("A", 1)]
""",
    "world = app.test(workers=2, partitions=2); world.send('words', 'b')",
    "assert world.read('out') == [('B', 1)]; world.crash()",
    "await asyncio.sleep(0); world.send('words', 'b'); assert world.get('counts', 'B') == 2; await asyncio.sleep(0)",
    "world.close(); world.close()",
)


@pytest.mark.slow
def test_a_world_stays_open_across_the_cells_of_a_notebook(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("ipykernel")
    from jupyter_client.manager import start_new_kernel

    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    manager, kernel = start_new_kernel(startup_timeout=120, cwd=str(tmp_path))
    try:
        for cell in CELLS:
            reply = kernel.execute_interactive(cell, timeout=120)["content"]
            assert reply["status"] == "ok", reply
    finally:
        kernel.stop_channels()
        manager.shutdown_kernel(now=True)
