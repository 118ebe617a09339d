"""Collects the audit log's records about logins, permissions and changes. No request waits for them to be written."""

import asyncio
from collections import deque
from collections.abc import Callable, Hashable, Mapping
from contextvars import ContextVar
from enum import Enum, auto
from types import MappingProxyType
from typing import Any, NamedTuple

from ottla.common.clock import Clock
from ottla.protocol.security.refusals import resource_text
from ottla.raft.metadata.image import AclEntry, Mode

from .plain import FailedLogins, Hashing
from .trial import NO_LOGIN, TEXT_MAX, MissingPermission, Trial, TrialSender

WAITING_MAX = 10_000
"""Limit for the lines that wait to be written. Further ones are counted and dropped."""
AGAIN_MS = 60_000
"""The same refusal, or use of data, is noted once in this time."""
KNOWN_MAX = 10_000
DAY_MS = 86_400_000

acting: ContextVar[TrialSender | None] = ContextVar("acting", default=None)
"""The client whose request is being handled in this task, or None for the node itself."""


class Audited(Enum):
    """The audit rule of a request or route that needs no function to describe its changes."""

    READ = auto()  # no line: it changes nothing, or only a session, a membership or a lease
    ROUTINE = auto()  # no line: it writes records, or the progress of a running program
    BY_COMMANDS = auto()  # each metadata command that it sends has a line (api/security/audited_changes.py)
    BY_REQUESTS = auto()  # it sends SDK requests with the caller's name and address, and their rules apply
    BY_HANDLER = auto()  # only its handler knows what has changed, or when


Values = Mapping[Any, object]
"""Values by name, or by topic and partition. None stands for a value that is not set."""
NO_VALUES: Values = MappingProxyType({})


class AuditedChange(NamedTuple):
    """One change of a resource, as the audit log describes it. It contains no secrets."""

    operation: str
    resource: str
    detail: str = ""
    old: Values = NO_VALUES
    new: Values = NO_VALUES
    subject: str = ""  # the resource of its event in the timeline, if that has another name


class AuditLine(NamedTuple):
    """One entry of the audit log: an operation that a client or a node has performed or attempted."""

    time_ms: int
    principal: str
    host: str
    program: str
    port: str  # kafka, sdk or http: how the client is connected
    operation: str
    resource: str
    outcome: str  # done, allowed, refused, failed, or unknown for a change that may have happened
    detail: str
    old: Values = NO_VALUES
    new: Values = NO_VALUES
    subject: str = ""  # only for the timeline


class Audit:
    """Buffers the audit log's lines until they are written. ``now_ms`` returns the wall-clock time.

    If ``with_data`` is set, allowed reads and writes of topics are audited too.
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._waiting: deque[AuditLine] = deque()
        self._arrived = asyncio.Event()
        self._noted: set[tuple[str, str, str, MissingPermission]] = set()
        self._forget_at_ms = 0
        self._today: set[tuple[object, Hashable]] = set()
        self._day_ends_ms = 0
        self.with_data = False
        self.dropped = 0
        self.on_line: Callable[[AuditLine], None] = lambda line: None

    def refused(self, sender: TrialSender, lack: MissingPermission, reason: Callable[[], str]) -> None:
        """Audit a refusal, at most once per AGAIN_MS. ``reason`` returns the deciding ACL entry, or ""."""
        if self._is_first_in_interval("refused", sender, lack):
            self.add(
                sender, "refused", AuditedChange(lack.operation, resource_text(lack.resource_type, lack.name), reason())
            )

    def used(self, sender: TrialSender, lack: MissingPermission) -> None:
        """Audit an allowed read or write, at most once per AGAIN_MS. ``lack`` is the permission it used."""
        if self._is_first_in_interval("allowed", sender, lack):
            self.add(sender, "allowed", AuditedChange(lack.operation, resource_text(lack.resource_type, lack.name)))

    def login_failed(self, sender: TrialSender, reason: str) -> None:
        self.add(sender, "failed", AuditedChange("log-in", "cluster", reason))

    def changed(
        self, operation: str, resource: str, detail: str, old: Values = NO_VALUES, new: Values = NO_VALUES
    ) -> None:
        """Audit a change, in the name of the current request's client, or else of the node itself."""
        self.add(acting.get(), "done", AuditedChange(operation, resource, detail, old, new))

    def is_first_today(self, sender: TrialSender | None, subject: Hashable) -> bool:
        """Return whether a change that programs repeat all day is this sender's first one today, and so gets a line."""
        if (now_ms := self._now_ms()) >= self._day_ends_ms:
            self._day_ends_ms, self._today = now_ms + DAY_MS, set()
        key = (sender and (sender.principal, sender.host, sender.program), subject)
        if key in self._today or len(self._today) >= KNOWN_MAX:
            return False
        self._today.add(key)
        return True

    def _is_first_in_interval(self, outcome: str, sender: TrialSender, lack: MissingPermission) -> bool:
        now_ms = self._now_ms()
        if now_ms >= self._forget_at_ms:
            self._noted.clear()
            self._forget_at_ms = now_ms + AGAIN_MS
        key = (outcome, sender.principal, sender.host, lack)
        if key in self._noted:
            return False
        if len(self._noted) >= KNOWN_MAX:
            self.dropped += 1
            return False
        self._noted.add(key)
        return True

    def add(self, sender: TrialSender | None, outcome: str, change: AuditedChange) -> None:
        """Add a line in the name of ``sender``, or of the node itself."""
        operation, resource, detail, old, new, subject = change
        if sender is None:
            principal, host, program, port = "Node", "", "", ""
        else:
            principal, host, program, port = sender.principal, sender.host, sender.program[:TEXT_MAX], sender.port
        who = principal, host, program, port
        line = AuditLine(self._now_ms(), *who, operation, resource, outcome, detail, old, new, subject)
        self.on_line(line)
        if len(self._waiting) >= WAITING_MAX:
            self.dropped += 1
            return
        self._waiting.append(line)
        self._arrived.set()

    async def take(self, count: int) -> list[AuditLine]:
        """Wait for lines, and return at most ``count``, the oldest first."""
        await self._arrived.wait()
        taken = [self._waiting.popleft() for _ in range(min(count, len(self._waiting)))]
        if not self._waiting:
            self._arrived.clear()
        return taken


# --- security log -----------------------------------------------------------------------------------------------------
# A node's notes about logins and permissions.


class Attempt(NamedTuple):
    """A client that has tried to log in, or whose request another node has forwarded."""

    principal: str
    host: str
    program: str
    port: str

    @classmethod
    def of(cls, sender: TrialSender) -> "Attempt":
        return cls(sender.principal, sender.host, sender.program, sender.port)


class SecurityLog:
    """A node's record of logins and refused requests, shared by its Kafka and HTTP listeners."""

    def __init__(self, clock: Clock) -> None:
        self.trial = Trial(clock.now_ms)
        self.audit = Audit(clock.now_ms)
        self.failed = FailedLogins(clock.monotonic)
        self.hashing = Hashing()

    def not_logged_in(self, mode: Mode, sender: TrialSender) -> None:
        if mode == "trial":
            self.trial.note(sender, NO_LOGIN)
        elif mode == "on":
            self.audit.refused(sender, NO_LOGIN, str)

    def login_failed(self, sender: TrialSender, user: str, reason: str) -> None:
        self.audit.login_failed(
            Attempt(f"User:{user}" if user else "", sender.host, sender.program, sender.port), reason
        )

    def mode_is(self, mode: Mode) -> None:
        if mode != "trial":
            self.trial.forget()


# --- ACL entries as text ----------------------------------------------------------------------------------------------


def entry_text(entry: AclEntry) -> str:
    """Return an ACL entry as a sentence: ``allow User:a read topic:orders``."""
    star = "*" if entry.pattern_type == "prefixed" else ""
    host = "" if entry.host == "*" else f" from {entry.host}"
    resource = resource_text(entry.resource_type, entry.name)
    return f"{entry.permission} {entry.principal} {entry.operation} {resource}{star}{host}"
