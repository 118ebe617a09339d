"""Budgets for tests of a single port."""

from ottla.broker.resources.file_budget import Budgets, FileBudget
from ottla.broker.resources.memory_budget import MemoryBudget
from ottla.common.clock import SystemClock


def budgets(memory_bytes: int = 256 << 20) -> Budgets:
    return Budgets(MemoryBudget(memory_bytes), FileBudget(SystemClock()))
