"""Deletes the files of deleted topics, and of replicas that were moved to other brokers."""

import asyncio
from pathlib import Path

import structlog

from ottla.common.clock import Clock
from ottla.common.scheduling import RunBlocking
from ottla.log.directory.directories import Logs
from ottla.log.directory.manager import Stray

from ..replication.log_configs import default_setting
from ..replication.replica_manager import ReplicaManager

log = structlog.get_logger(__name__)


class RemovedReplicas:
    """Deletes the renamed directories of removed replicas, once ``file.delete.delay.ms`` has passed.

    For directories that an earlier run set aside, the delay begins when this run starts. Such a directory stays if the
    metadata assigns the partition to this broker: only an operator can know why it has two directories. A directory
    that this run has set aside is deleted even if its partition has been moved back meanwhile.
    """

    def __init__(
        self, manager: ReplicaManager, logs: Logs, clock: Clock, run_blocking: RunBlocking, interval_s: float
    ) -> None:
        """``interval_s`` is the time between two checks for directories that are due."""
        self._manager = manager
        self._logs = logs
        self._clock = clock
        self._run_blocking = run_blocking
        self._interval_s = interval_s
        self._due_s: dict[Path, float] = {}

    async def run(self) -> None:
        while True:
            await asyncio.sleep(self._interval_s)
            await self.delete()

    async def delete(self) -> None:
        """Delete the directories of removed replicas whose deletion delay has passed."""
        if not self._manager.active:  # older metadata may lack topics that exist
            return
        now_s = self._clock.monotonic()
        for stray in self._logs.strays():
            due_s = self._due_s.setdefault(stray.path, now_s + self._delay_s(stray))
            has_seen_move = stray.delete_delay_ms is not None
            if now_s >= due_s and (has_seen_move or not self._is_assigned(stray)):
                await self._delete(stray)

    def _delay_s(self, stray: Stray) -> float:
        if stray.delete_delay_ms is not None:
            return stray.delete_delay_ms / 1000
        setting = default_setting(self._manager.image, self._manager.local, "file.delete.delay.ms")
        return int(setting.value) / 1000

    def _is_assigned(self, stray: Stray) -> bool:
        topic = self._manager.image.topic_by_id(stray.topic_id)
        if topic is None:
            return False
        return any(
            self._manager.local in state.replicas
            for number, state in enumerate(topic.partitions)
            if stray.partition in (None, number)
        )

    async def _delete(self, stray: Stray) -> None:
        try:
            await self._run_blocking(lambda: self._logs.delete_stray(stray))
        except OSError as error:  # the next round tries again
            log.warning("replica.files_not_deleted", path=str(stray.path), problem=str(error))
            return
        del self._due_s[stray.path]
        log.info("replica.files_deleted", path=str(stray.path))
