"""Budgets for tests of a single port."""

from ottla.broker.concurrency.budgets import Budgets
from ottla.broker.concurrency.file_budget import FileBudget
from ottla.broker.concurrency.memory_budget import MemoryBudget
from ottla.log.environment.clock import SystemClock


def budgets(memory_bytes: int = 256 << 20) -> Budgets:
    return Budgets(MemoryBudget(memory_bytes), FileBudget(SystemClock()))
