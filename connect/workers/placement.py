"""Decides which task sits in which slot."""

from collections import Counter
from collections.abc import Collection, Mapping

from .groups import SLOTS

ConnectorTaskId = tuple[str, int]
"""A connector's name and the number of one of its tasks."""


def place(
    wanted: Collection[ConnectorTaskId], placed: Mapping[ConnectorTaskId, int], owners: Mapping[int, str]
) -> dict[ConnectorTaskId, int]:
    """Return the slot of each task. ``owners`` has the worker of each slot.

    Tasks stay where they are. A new one goes to the worker with the fewest tasks, there into the emptiest slot. While
    no worker is known, new tasks wait.
    """
    result = {task: placed[task] for task in wanted if task in placed}
    load = Counter(result.values())
    tasks = Counter(dict.fromkeys(owners.values(), 0))
    slots: dict[str, list[int]] = {worker: [] for worker in tasks}
    for slot, worker in owners.items():
        slots[worker].append(slot)
        tasks[worker] += load[slot]
    if not owners:
        return result
    for task in sorted(set(wanted) - result.keys()):
        worker = min(tasks, key=lambda name: (tasks[name], name))
        slot = min(slots[worker], key=lambda number: (load[number], _turn(number)))
        result[task] = slot
        load[slot] += 1
        tasks[worker] += 1
    return result


def _turn(slot: int) -> int:
    """Return when a slot has its turn: 0, 30, 15, 45 and so on.

    A new worker gets the highest slots of another one, and so about half of its tasks.
    """
    return _TURNS[slot]


def _turns(count: int) -> dict[int, int]:
    bits = count.bit_length()
    mirrored = sorted(range(count), key=lambda number: int(f"{number:0{bits}b}"[::-1], 2))
    return {slot: turn for turn, slot in enumerate(mirrored)}


_TURNS = _turns(SLOTS)
