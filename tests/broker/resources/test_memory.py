"""A node's memory for large messages stays in the process."""

import platform
import subprocess
import sys

import pytest

from ottla.broker.resources import process_memory
from ottla.broker.resources.memory_budget import MemoryBudget

pytestmark = pytest.mark.slow

PROGRAM = """
import resource, sys
from ottla.broker.resources.process_memory import keep_freed_memory

def faults():
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    for _ in range(10):
        messages = [bytearray(4 << 20) for _ in range(4)]
        del messages
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

if sys.argv[1] == "keep":
    keep_freed_memory()
faults()
print(faults())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has this setting")
def test_large_messages_need_new_pages_only_once():
    def faults(how: str) -> int:
        command = [sys.executable, "-c", PROGRAM, how]
        return int(subprocess.run(command, capture_output=True, text=True, check=True).stdout)

    assert faults("keep") < 100 < faults("do not")


@pytest.mark.parametrize(
    ("steps", "collections"),
    [
        ([(0, 70), (100, 300), (100, 300), (0, 200), (0, 110)], [3]),  # when the load has ended
        ([(0, 70), (100, 300), (100, 400), (100, 400)], [2]),  # before the budget is exceeded
        ([(0, 70), (100, 100), (0, 100)], []),  # it is not worth the pause
        ([(0, 70), (0, 200), (20, 210), (0, 210)], []),  # the node has got many partitions
        ([(0, 600), (100, 800), (0, 800)], []),  # the pause of a large node is long
    ],
)
async def test_garbage_is_collected_only_if_clients_have_left_much(steps, collections, monkeypatch) -> None:
    """Each step has the megabytes that clients use, and the size of the process."""
    budget, trims, collected, at = MemoryBudget(256 << 20), [], [], [-1]

    async def next_tick(seconds: float) -> None:
        at[0] += 1
        if at[0] == len(steps):
            raise TimeoutError
        budget.change((steps[at[0]][0] << 20) - budget.used)

    monkeypatch.setattr(process_memory, "next_tick", next_tick)
    monkeypatch.setattr(process_memory, "resident_bytes", lambda: steps[max(0, at[0])][1] << 20)
    monkeypatch.setattr(process_memory, "memory_trimmer", lambda: trims.append)
    with pytest.raises(TimeoutError):
        await process_memory.return_freed_memory(budget, lambda: collected.append(at[0]))
    assert (collected, len(trims) > len(collected)) == (collections, True)
