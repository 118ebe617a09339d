"""The orders that a node of a run gets from outside: traps at failpoints, and a disk with faults.

Orders come as JSON lines on standard input. A thread reads them, so that a busy event loop obeys too. The answer to
each is a line on standard output. So is the one event, a sync that was made to fail.
"""

import errno
import os
import signal
import sys
import threading
from pathlib import Path
from typing import Literal

import msgspec

from ottla.log.environment.storage import SystemStorage
from ottla.log.environment.system_file import SystemFile
from ottla.log.partition.journal import JOURNAL_FILES

VITAL = frozenset({".log", ".wal"})
"""Suffixes of partition logs and of the quorum's log."""


class Order(msgspec.Struct, frozen=True, omit_defaults=True):
    """One of these orders.

    * ``trap``: die when this failpoint is passed;
    * ``slow``: each sync takes so many seconds more;
    * ``fail_sync``: the next sync of a log fails;
    * ``calm``: end all this.
    """

    number: int
    do: Literal["trap", "slow", "fail_sync", "calm"]
    place: str = ""
    seconds: float = 0.0


class NodeReport(msgspec.Struct, frozen=True):
    """``done`` is the number of an order that was obeyed. ``failed_sync`` is true if a sync failed as ordered."""

    done: int | None = None
    failed_sync: bool = False


class FaultControl:
    """The present orders. ``hit`` and ``before_sync`` are called from the node's threads."""

    def __init__(self) -> None:
        self.trap: str | None = None
        self.slow_s = 0.0
        self.fail_sync = False
        self._telling = threading.Lock()

    def listen(self) -> None:
        """Obey the orders on standard input from now on."""
        threading.Thread(target=self._obey_all, name="chaos-orders", daemon=True).start()

    def hit(self, place: str) -> None:
        """Obey the orders for a failpoint that is passed."""
        if place == self.trap:
            os.kill(os.getpid(), signal.SIGKILL)

    def before_sync(self, *, vital: bool) -> None:
        """Obey the orders for a file that is synced. Raises OSError (EIO), once, if that was ordered."""
        if self.fail_sync and vital:
            self.fail_sync = False
            self._tell(NodeReport(failed_sync=True))
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        if self.slow_s:
            threading.Event().wait(self.slow_s)  # time.sleep is an error (EINVAL) under libfaketime

    def _obey_all(self) -> None:
        decoder = msgspec.json.Decoder(Order)
        # Unbuffered, because Python aborts at its end if a thread holds a buffer's lock.
        with open(sys.stdin.fileno(), "rb", buffering=0, closefd=False) as orders:
            for line in orders:
                order = decoder.decode(line)
                self.obey(order)
                self._tell(NodeReport(done=order.number))

    def obey(self, order: Order) -> None:
        """Carry an order out."""
        match order.do:
            case "trap":
                self.trap = order.place
            case "slow":
                self.slow_s = order.seconds
            case "fail_sync":
                self.fail_sync = True
            case "calm":
                self.trap, self.slow_s, self.fail_sync = None, 0.0, False

    def _tell(self, reported: NodeReport) -> None:
        with self._telling:
            sys.stdout.buffer.write(msgspec.json.encode(reported) + b"\n")
            sys.stdout.buffer.flush()


class FaultyFile(SystemFile):
    """A file whose syncs obey the orders of the fault control.

    A ``vital`` file has promised data, so a node must stop if its sync fails. If a checkpoint's sync fails, the old
    file is still there, and the node may continue.
    """

    fault_control: FaultControl

    def __init__(self, descriptor: int, *, vital: bool) -> None:
        super().__init__(descriptor)
        self._vital = vital

    def sync(self) -> None:
        self.fault_control.before_sync(vital=self._vital)
        super().sync()


class FaultyStorage(SystemStorage):
    """The system's files, with the fault control of this process."""

    def __init__(self, fault_control: FaultControl, boot_id: str | None = None) -> None:
        super().__init__()
        FaultyFile.fault_control = fault_control
        self._boot_id = boot_id

    def boot_id(self) -> str | None:
        return self._boot_id or super().boot_id()

    def open(self, path: Path, *, create: bool = False) -> FaultyFile:
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        return FaultyFile(os.open(path, flags, 0o644), vital=path.suffix in VITAL or path.name in JOURNAL_FILES)
