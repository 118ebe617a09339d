"""Restarts a failed connector with backoff, unless its configuration is invalid."""

import asyncio
import logging
import random
import traceback
from collections.abc import Awaitable, Callable
from enum import StrEnum

from ottla.client import ConfigError
from ottla.common.backoff import Backoff

from ..model import DestinationError
from ..secrets import hide
from .sites import SiteChanged

log = logging.getLogger("ottla.connect")

PAUSE_MIN_S, PAUSE_MAX_S = 1.0, 60.0
GOOD_S = 60.0
"""The backoff is reset after this much time without a failure."""
HELD_PAUSE_MAX_S = 5.0
"""The maximum backoff after a DestinationError. The destination responds, and an operator may be repairing it."""
REPORT_EVERY_S = 60.0
"""A repeated failure is logged again after this time. A failure with another message is logged at once."""


class ConnectorStatus(StrEnum):
    """The states of a connector, by Kafka Connect's names."""

    UNASSIGNED = "UNASSIGNED"
    RUNNING = "RUNNING"
    PAUSED = "PAUSED"
    STOPPED = "STOPPED"
    RESTARTING = "RESTARTING"
    FAILED = "FAILED"


class Supervisor:
    """Runs ``work``, and restarts it when it fails. Only a configuration error is final, since no retry can fix it.

    ``trace`` has the last failure.
    """

    def __init__(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        self.name = name
        self._work = work
        self.state = ConnectorStatus.RUNNING
        self.trace: str | None = None
        self.restarts = 0
        self.held_by = ""  # the message of the last failure, if it is a DestinationError

    async def run(self) -> None:
        """Run ``work`` until it returns, restarting it after failures. Raises ConfigError for invalid settings."""
        loop = asyncio.get_running_loop()
        backoff, reported_s = Backoff(PAUSE_MIN_S, PAUSE_MAX_S), float("-inf")
        reported = ""
        while True:
            began_s = loop.time()
            self.state = ConnectorStatus.RUNNING
            try:
                await self._work()
                return
            except SiteChanged:  # no failure, and ``follow_primary`` restarts it without a backoff
                raise
            except ConfigError as error:
                self.state, self.trace = ConnectorStatus.FAILED, str(error)
                raise
            except Exception as error:
                if is_invalid_topic(error):
                    self.state, self.trace = ConnectorStatus.FAILED, str(error)
                    raise ConfigError(f"the name of a topic is wrong: {error.__cause__ or error}") from error
                self.trace = hide("".join(traceback.format_exception(error)))
                if loop.time() - began_s > GOOD_S:
                    backoff.reset()
                message = hide(f"{type(error).__name__}: {error}")
                self.held_by = hide(str(error)) if isinstance(error, DestinationError) else ""
                if self.held_by:
                    backoff.pause_s = min(backoff.pause_s, HELD_PAUSE_MAX_S)
                if message != reported or loop.time() - reported_s >= REPORT_EVERY_S:
                    reported, reported_s = message, loop.time()
                    if self.held_by:
                        log.warning("%s is held, and waiting for the destination: %s", self.name, self.held_by)
                    else:
                        log.warning("%s failed, and tries again: %s", self.name, message + notes_of(error))
            self.state = ConnectorStatus.RESTARTING
            self.restarts += 1
            await asyncio.sleep(backoff.next_s() * random.uniform(0.8, 1.0))


def code_of(error: BaseException) -> str:
    """Return the external system's error code from a DestinationError, or "" for any other error."""
    return error.destination_code if isinstance(error, DestinationError) else ""


def has_recovered(records: int, is_idle: bool) -> bool:
    """Whether a restarted task has recovered from its last failure: it has written a record, or is caught up.

    Running is not enough: a sink may collect a batch for minutes before its next write fails.
    """
    return records > 0 or is_idle


def notes_of(error: BaseException) -> str:
    """Return the notes of an error, such as the record at which a sink is held, to append to its message."""
    return "".join(f" ({note})" for note in dict.fromkeys(getattr(error, "__notes__", ())))


def is_invalid_topic(error: BaseException | None) -> bool:
    """Whether an error, or one in its chain of causes, reports an invalid topic name."""
    return error is not None and (
        getattr(error, "code", "") == "OTTLA-INVALID-TOPIC" or is_invalid_topic(error.__cause__)
    )
