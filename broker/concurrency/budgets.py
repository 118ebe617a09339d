"""The budgets that all ports of a node share."""

from dataclasses import dataclass

from ottla.wire.port import PortLimits

from .file_budget import FileBudget
from .memory_budget import MemoryBudget


@dataclass(frozen=True, slots=True)
class Budgets:
    """A node's memory for clients, and its open files."""

    memory: MemoryBudget
    files: FileBudget


class ClientPortLimits(PortLimits):
    """Applies the budgets to the connections of a port that only clients use."""

    def __init__(self, budgets: Budgets) -> None:
        self._budgets = budgets

    def is_short_of_files(self, descriptor: int) -> bool:
        """See PortLimits."""
        return descriptor >= self._budgets.files.clients_end

    def refused(self) -> None:
        """See PortLimits."""
        self._budgets.files.note_refusal("connection")

    def count(self, change: int, *, has_tls: bool) -> None:
        """See PortLimits."""
        self._budgets.memory.count_connection(change, has_tls=has_tls)
