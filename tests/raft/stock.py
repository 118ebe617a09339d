"""The original PySyncObj without threads and sockets, so that tests can drive it. Its Raft is unchanged."""

import functools
import importlib.util
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import pysyncobj.journal
import pysyncobj.pickle
import pysyncobj.syncobj
import pytest
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.journal import MemoryJournal
from pysyncobj.node import Node
from pysyncobj.transport import Transport

PICKLERS = ("loads", "dumps", "load", "dump")
UNCLOSED_JOURNALS = pytest.mark.filterwarnings(r"ignore:unclosed file .*/journal(\.meta)?':ResourceWarning")
"""PySyncObj's FileJournal never closes its metadata file, and has no public method that closes the journal."""


@functools.cache
def _own_pickle() -> Any:
    """Load the library's pickle module anew, because the one that it uses refuses to work since Ottla was imported."""
    spec = importlib.util.spec_from_file_location("stock_pickle", pysyncobj.pickle.__file__)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@contextmanager
def stock_pickle() -> Iterator[Any]:
    """Let the library use the original pickle functions within the block."""
    stock = _own_pickle()
    functions = {name: getattr(stock, name) for name in PICKLERS}
    with mock.patch.multiple(pysyncobj.pickle, **functions), mock.patch.multiple(pysyncobj.journal, **functions):
        yield stock


class StockClock:
    """The library's time, which a test moves.

    Each look at it takes ``step`` seconds, because some loops wait for it.
    """

    def __init__(self, step: float = 1e-6) -> None:
        self.now = 1000.0
        self.step = step

    def __call__(self) -> float:
        self.now += self.step
        return self.now


@contextmanager
def stock_clock(step: float = 1e-6) -> Iterator[StockClock]:
    """Give the library this clock within the block."""
    clock = StockClock(step)
    with mock.patch.object(pysyncobj.syncobj, "monotonicTime", clock):
        yield clock


class Recorder(Transport):  # type: ignore[misc]
    """Notes all sent messages."""

    def __init__(self) -> None:
        super().__init__(None, None, ())
        self.sent: list[dict[str, Any]] = []
        self.mail: list[tuple[int, dict[str, Any]]] = []  # the same with their recipients

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        self.sent.append(message)
        self.mail.append((node.id, message))
        return True


class Stock(SyncObj):  # type: ignore[misc]
    """An original node whose commands are plain bytes. Its number is 1 by default."""

    def __init__(self, size: int, apply: Any = None, *, node_id: int = 1, journal: Any = None, **conf: Any) -> None:
        self.applied: list[bytes] = []
        self._apply_override = apply
        self.transport = Recorder()
        others = [Node(other) for other in range(1, size + 1) if other != node_id]
        kept = MemoryJournal() if journal is None else journal  # an empty journal is false
        super().__init__(
            Node(node_id),
            others,
            SyncObjConf(autoTick=False, useFork=False, journalFile=kept, **conf),
            nodeClass=Node,
            transport=self.transport,
        )
        for other in others:
            self.transport._onNodeConnected(other)

    def _SyncObj__doApplyCommand(self, command: bytes) -> Any:
        if command[:1] != b"\0":
            return super()._SyncObj__doApplyCommand(command)
        self.applied.append(command[1:])
        if self._apply_override is not None:
            self._apply_override(command[1:])
        return None

    def hear(self, sender: int, **message: Any) -> None:
        """Deliver a message from ``sender``."""
        self.transport._onMessageReceived(Node(sender), message)

    def follow(self, leader: int, term: int, entries: list[tuple[bytes, int, int]], commit: int = 1) -> None:
        """Deliver the first message of a leader, with these entries after entry 1."""
        self.hear(
            leader,
            type="append_entries",
            term=term,
            commit_index=commit,
            entries=entries,
            prevLogIdx=1,
            prevLogTerm=0,
        )

    def campaign(self) -> None:
        """Let the election timeout pass now."""
        self._SyncObj__raftElectionDeadline = 0
        self.doTick(0)

    def lead(self) -> None:
        """Win an election with all votes, and commit the first entry."""
        self.campaign()
        others = [node.id for node in self.otherNodes]
        for other in others:
            self.hear(other, type="response_vote", term=self.raftCurrentTerm)
        for other in others:
            self.accept(other)
        self.doTick(0)
        assert self._isLeader()

    def accept(self, sender: int, through: int | None = None) -> None:
        """Let ``sender`` acknowledge all entries up to ``through``."""
        last = self.last_index if through is None else through
        self.hear(sender, type="next_node_idx", next_node_idx=last + 1, reset=False, success=True)

    def heard(self, kind: str) -> list[dict[str, Any]]:
        """Return the messages of this type that were sent since the last call."""
        found = [message for message in self.transport.sent if message["type"] == kind]
        self.transport.sent.clear()
        return found

    @property
    def log_length(self) -> int:
        return len(self._SyncObj__raftLog)

    @property
    def last_index(self) -> int:
        return int(self._SyncObj__raftLog[-1][1])
