"""The periodic backup into the remote store, which makes the store sufficient for a restore.

The quorum's leader runs it in a process of its own (backup/scheduled.py), so the copying takes neither the node's
event loop nor its memory. The newest manifest in the store decides when the next one is due, so restarts and elections
neither postpone nor repeat it. The process ends when the node stops, dies or loses the leadership.
"""

import asyncio
import os
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime

import msgspec
import structlog

from ottla.common.backoff import Backoff
from ottla.objects.access import StoreThreads
from ottla.objects.store import StoreError, list_all

from ..replication.replica_manager import ReplicaManager
from ..settings import Settings
from .store_client import StoreClient

log = structlog.get_logger(__name__)

CHECK_S = 1.0
FIRST_S = 60.0
"""The wait before a cluster's first backup, and before the first retry, unless the interval is shorter."""
PROBLEM_MAX = 1_000


class BackupFailed(Exception):
    """A scheduled backup has failed.

    If the backup was written and only the removal of old ones failed, ``created`` is its name. ``code`` is the store's
    error code, if there was one.
    """

    def __init__(self, problem: str, code: str = "", created: str = "") -> None:
        super().__init__(problem)
        self.code = code
        self.created = created


class BackupScheduler:
    """Calls ``run_backup`` whenever a backup is due. That returns the backup's name, or raises BackupFailed."""

    def __init__(
        self,
        manager: ReplicaManager,
        store: StoreClient,
        interval_s: float,
        *,
        leads_quorum: Callable[[], bool],
        run_backup: Callable[[], Awaitable[str]],
    ) -> None:
        self.failures = 0
        self._manager = manager
        self._store = store
        self._interval_s = interval_s
        self._leads_quorum = leads_quorum
        self._run_backup = run_backup
        self._now_s = manager.clock.monotonic
        self._newest_s: float | None = None  # of the newest backup, or of the election; None unless this node leads

    async def run(self) -> None:
        """Create backups whenever this node leads the quorum, until cancelled."""
        while True:
            await self._until_leading(is_leading=True)
            async with asyncio.TaskGroup() as tasks:
                work = tasks.create_task(self._lead(), name="remote-backup")
                await self._until_leading(is_leading=False)
                work.cancel()
            self._newest_s = None
            for activity in ("backup", "prune"):  # the next leader reports its own
                self._store.failures.clear(activity)

    async def _until_leading(self, *, is_leading: bool) -> None:
        while (self._leads_quorum() and bool(self._manager.image.remote.store_id)) != is_leading:  # noqa: ASYNC110
            await asyncio.sleep(CHECK_S)

    async def _lead(self) -> None:
        first_s = min(FIRST_S, self._interval_s)
        self._newest_s = elected_s = self._now_s()
        backoff = Backoff(first_s, self._interval_s)
        while True:
            try:
                newest_s = await self._read_newest()
                self._newest_s = elected_s if newest_s is None else newest_s
                wait_s = self._newest_s + (first_s if newest_s is None else self._interval_s) - self._now_s()
                await asyncio.sleep(max(0.0, wait_s))
                started_s = self._now_s()
                name = await self._back_up()
            except Exception as error:  # also a bug: the node can do without a backup
                self.failures += 1
                code = error.code if isinstance(error, BackupFailed | StoreError) else None
                log.error("remote.backup_failed", problem=str(error), exc_info=code is None)
                self._store.failures.note("backup", code or "", str(error))
                await asyncio.sleep(backoff.next_s())
            else:
                log.info("remote.backup_created", name=name, seconds=round(self._now_s() - started_s, 3))
                self._store.failures.clear("backup")
                self._newest_s, backoff = started_s, Backoff(first_s, self._interval_s)
                await asyncio.sleep(first_s)  # also after a backup that took longer than the interval

    async def _back_up(self) -> str:
        try:
            name = await self._run_backup()
        except BackupFailed as error:
            if not error.created:
                raise
            self._store.failures.note("prune", error.code, str(error))
            return error.created
        self._store.failures.clear("prune")
        return name

    async def _read_newest(self) -> float | None:
        """Return when the newest backup began, as a monotonic time, or None if there is none."""
        folder, times = f"{self._manager.image.cluster_id}/backups/", []
        async for stored in list_all(self._store, folder):
            with suppress(ValueError):
                made = datetime.strptime(stored.name.removeprefix(folder)[:19], "%Y%m%d-%H%M%S-%f")
                times.append(made.replace(tzinfo=UTC).timestamp())
        await self._store.verify()
        return self._now_s() - max(0.0, self._manager.clock.now_ms() / 1000 - max(times)) if times else None

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        age_s = 0.0 if self._newest_s is None else self._now_s() - self._newest_s
        yield "ottla_remote_backup_age_seconds", "Age of the newest backup in the store, on the quorum's leader", age_s
        yield "ottla_remote_backup_failures", "Backups into the remote store that have failed here", self.failures


# --- the process ------------------------------------------------------------------------------------------------------


class BackupJob(msgspec.Struct, frozen=True):
    """The input of the backup process, which connects to ``address`` and trusts the same certificates as this node."""

    settings: Settings
    address: str
    secret: bytes | None
    tls: tuple[str, bytes | None] | None  # the arguments of ``trusting_context``; None: no TLS


async def run_process(job: BackupJob) -> str:
    """Run a backup in a child process, and return the backup's name. Raises BackupFailed.

    The child watches a pipe, so that it exits if this call is cancelled or this process dies.
    """
    threads = StoreThreads(1)
    try:
        read_end, write_end = os.pipe()
        reader = open(read_end, "rb")  # noqa: SIM115 - the thread closes it

        def run() -> subprocess.CompletedProcess[bytes]:
            command = [sys.executable, "-P", "-m", "ottla.backup.scheduled", str(read_end)]
            with reader:
                data = msgspec.json.encode(job)
                return subprocess.run(
                    command, input=data, capture_output=True, pass_fds=[read_end], start_new_session=True
                )

        try:
            ran = await threads(run)
        finally:
            os.close(write_end)
            threads.stop()
    except OSError as error:
        raise BackupFailed(f"its process cannot be started: {error}") from error
    lines = ran.stderr.decode(errors="replace").strip().splitlines()
    for line in lines if ran.returncode == 0 else lines[-20:-1]:
        log.warning("remote.backup_warning", problem=line[:PROBLEM_MAX])
    name, _, code = ran.stdout.decode().partition("\n")
    if ran.returncode != 0:
        problem = lines[-1][:PROBLEM_MAX] if lines else f"its process has ended with {ran.returncode}"
        raise BackupFailed(problem, code.strip(), name)
    return name
