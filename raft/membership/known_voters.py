"""The newest voters that a node knows, in the file ``voters.json``.

It is in the data directory or, after a recovery of the quorum, in the directory of that generation.

The founders are in its identity for good, but all of them may have been replaced since. The file says where to look for
the quorum after a restart, and whether this node is likely to be a voter. Only the quorum's log decides that.
"""

import logging
from pathlib import Path

import msgspec

from ottla.log.environment.storage import Storage

from ..consensus.voter_set import VoterEndpoint, VoterRecord, VoterSet
from ..peers.generation import FIRST_GENERATION, Generation

log = logging.getLogger(__name__)

_VOTERS_FILE, _VOTERS_TEMPORARY = "voters.json", "voters.json.tmp"


class _Stored(msgspec.Struct, frozen=True):
    index: int  # of the record in the quorum's log
    voters: tuple[tuple[int, str, int, str | None], ...]  # node id, host, port, directory id


def _home(directory: Path, generation: Generation) -> Path:
    return directory / generation.directory if generation.number else directory


def read_known_voters(
    directory: Path, storage: Storage, generation: Generation = FIRST_GENERATION
) -> VoterRecord | None:
    """Return the voters that an earlier run has saved in this data directory, or None. Blocks."""
    path = _home(directory, generation) / _VOTERS_FILE
    if not storage.exists(path):
        return None
    try:
        stored = msgspec.json.decode(storage.read_bytes(path), type=_Stored)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        log.warning("%s cannot be read, so this node asks the founders: %s", path, error)
        return None
    voters = {number: VoterEndpoint(host, port, directory_id) for number, host, port, directory_id in stored.voters}
    return VoterRecord(stored.index, VoterSet(voters))


def save_known_voters(
    directory: Path, storage: Storage, known: VoterRecord, generation: Generation = FIRST_GENERATION
) -> None:
    """Replace the file. Blocks. Raises OSError."""
    home = _home(directory, generation)
    if not storage.exists(home):
        storage.mkdir(home, private=True)
        storage.sync_directory(directory)
    voters = tuple((number, each.host, each.port, each.directory_id) for number, each in known.voters.items())
    storage.remove(home / _VOTERS_TEMPORARY)
    file = storage.open(home / _VOTERS_TEMPORARY, create=True)
    try:
        file.append(msgspec.json.format(msgspec.json.encode(_Stored(known.index, voters))))
        file.sync()
    finally:
        file.close()
    storage.replace(home / _VOTERS_TEMPORARY, home / _VOTERS_FILE)
    storage.sync_directory(home)
