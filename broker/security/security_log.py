"""A node's notes about logins and permissions."""

from typing import NamedTuple

from ottla.log.environment.clock import Clock
from ottla.raft.metadata.security.state import Mode

from .audit import Audit
from .failures import FailedLogins
from .plain import Hashing
from .trial import NO_LOGIN, Trial, TrialSender


class Attempt(NamedTuple):
    """A client that has tried to log in."""

    principal: str
    host: str
    program: str
    port: str


class SecurityLog:
    """Both ports of a node share it."""

    def __init__(self, clock: Clock) -> None:
        self.trial = Trial(clock.now_ms)
        self.audit = Audit(clock.now_ms)
        self.failed = FailedLogins(clock.monotonic)
        self.hashing = Hashing()

    def not_logged_in(self, mode: Mode, asking: TrialSender) -> None:
        """Note a request without a login, which is refused or would be in mode ``on``."""
        if mode == "trial":
            self.trial.note(asking, NO_LOGIN)
        elif mode == "on":
            self.audit.refused(asking, NO_LOGIN, str)

    def login_failed(self, asking: TrialSender, user: str, why: str) -> None:
        """Note a failed login as this user."""
        self.audit.login_failed(Attempt(f"User:{user}" if user else "", asking.host, asking.program, asking.port), why)

    def mode_is(self, mode: Mode) -> None:
        """Follow the cluster's mode. The refusals of a trial are forgotten with it."""
        if mode != "trial":
            self.trial.forget()
