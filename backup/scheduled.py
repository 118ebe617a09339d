"""The process in which the quorum's leader runs its periodic backup (broker/remote/scheduled_backups.py).

It reads a BackupJob from standard input and prints the name of the backup, if it has created one. After a failure, a
second line has the store's error code, and the last line on standard error the reason. The process's argument is the
descriptor of a pipe. The process exits when the pipe's other end is closed.
"""

import asyncio
import os
import sys
import threading
from contextlib import ExitStack

import msgspec

from ottla.broker.remote.claims import CLAIMS, SHARED
from ottla.broker.remote.scheduled_backups import BackupFailed, BackupJob
from ottla.broker.remote.store_client import open_store
from ottla.broker.tls.between_nodes import trusting_context
from ottla.client.client import Client
from ottla.client.cluster.connect_options import parse_servers
from ottla.client.cluster.login import Credentials, Login
from ottla.client.cluster.metadata import Cluster
from ottla.client.cluster.tls import scheme_of
from ottla.client.errors import OttlaError
from ottla.common.clock import SystemClock
from ottla.common.messages import eprint
from ottla.common.randomness import SystemRandomSource
from ottla.log.environment.storage import SystemStorage
from ottla.log.remote.deletion_notes import NOTES, marker_of
from ottla.log.remote.part import topic_folder
from ottla.objects.store import StoreError, list_all
from ottla.protocol.remote_storage import DIVERGED
from ottla.protocol.security.scram import SECRET_OWNER, password_of_secret

from .contents import BACKUPS, DATA, SUFFIX, Backup, BackupDamaged
from .create import BackupSelection, backup_with_retries
from .in_store import RetryingStore, StoreLocation, own_location
from .locations import names_of, read_backup

KEPT = 3
"""The number of a cluster's complete backups that stay in the store."""


async def back_up_and_prune(client: Client, store: RetryingStore) -> str:
    """Create a backup in the cluster's store, remove the old ones, and return its name.

    Raises OttlaError, and BackupFailed if only the removal fails.
    """
    location = await own_location(client, store)
    earlier = await location.sizes(DATA)  # later files may belong to a backup that has no manifest yet
    name, backup, _ = await backup_with_retries(client, location, BackupSelection())
    try:
        await _require_one_history(location, name, backup)
        needed = await _remove_manifests(location, name, backup)
        await location.store.delete([location.folder + file for file in earlier if file not in needed])
    except OttlaError as error:
        raise failure_of(error, name) from error
    return name


def failure_of(error: OttlaError, created: str = "") -> BackupFailed:
    """Convert an error to BackupFailed, with the store's error code. ``created`` names the new backup, if any."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, StoreError):
        cause = cause.__cause__
    return BackupFailed(" ".join(str(error).splitlines()), "" if cause is None else cause.code, created)


async def _require_one_history(location: StoreLocation, name: str, backup: Backup) -> None:
    """Raise BackupFailed if the earlier backups may be of another history or of a copy, and so must not be pruned.

    ``ottla remote resume`` allows pruning again.
    """
    folders = {topic.name: topic_folder(location.cluster_id, topic.topic_id) for topic in backup.topics}
    markers = {each.name async for each in list_all(location.store, NOTES + location.folder)}
    names = sorted(topic for topic, folder in folders.items() if marker_of(folder) in markers)
    if names or f"{NOTES}{location.folder}{CLAIMS}{SHARED}" in markers:
        raise BackupFailed(
            "the cluster was rolled back or has lost records, or a clone of it has used the store. Earlier backups may "
            "have records that the newest lacks: restore them with --backup NAME. Afterwards, this lets them be "
            f"deleted: ottla remote resume {' '.join(names) or 'TOPIC'}",
            DIVERGED,
            name,
        )


async def _remove_manifests(location: StoreLocation, name: str, backup: Backup) -> set[str]:
    """Delete the manifests that are older than the newest KEPT complete backups. Returns the files still in use."""
    needed, kept = set(backup.files()), 1
    for other in reversed(await names_of(location)):
        if other == name:
            continue
        if kept < KEPT:
            try:
                _, older = await read_backup(location, other)
            except BackupDamaged as error:
                eprint(f"Removing the backup {other}: {error}")
            else:
                needed |= older.files().keys()
                kept += older.is_complete
                continue
        await location.remove(f"{BACKUPS}{other}{SUFFIX}")
    return needed


async def _run(job: BackupJob) -> str:
    tls = None if job.tls is None else trusting_context(*job.tls)
    credentials = None if job.secret is None else Credentials(SECRET_OWNER, password_of_secret(job.secret))
    login = None if credentials is None else Login(credentials, scheme_of(tls))
    with ExitStack() as stack:
        store = open_store(stack, job.settings, SystemStorage(), SystemClock(), SystemRandomSource())
        async with Client(Cluster(parse_servers([job.address]), login=login, tls=tls)) as client:
            client.cluster.follows = False
            return await back_up_and_prune(client, RetryingStore(store, job.settings.remote_storage_url or ""))


def _exit_at_end_of(descriptor: int) -> None:
    os.read(descriptor, 1)
    os._exit(1)


def main() -> int:
    """Read a BackupJob from standard input, run it, and return the exit code."""
    threading.Thread(target=_exit_at_end_of, args=(int(sys.argv[1]),), daemon=True).start()
    try:
        print(asyncio.run(_run(msgspec.json.decode(sys.stdin.buffer.read(), type=BackupJob))))
    except (OttlaError, BackupFailed) as error:
        failure = error if isinstance(error, BackupFailed) else failure_of(error)
        print(failure.created, failure.code, sep="\n")
        eprint(str(failure))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
