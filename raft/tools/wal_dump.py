"""Reading a file of the Raft log without changing it, for `ottla log dump`."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from ottla.log.environment.storage import Storage

from ..consensus.pysyncobj_core import regular_command
from ..consensus.wal_format import Append, FileStart, HardState, Reset, Truncate, WalDamaged, WalRecord, decode_file
from ..metadata.image import HIDDEN, may_have_secrets, without_secrets
from ..metadata.legacy import decode_stored

WalDumpRow = dict[str, Any]


def dump_wal(storage: Storage, path: Path) -> Iterator[WalDumpRow]:
    """Yield a row for each record of a Raft log file. Damage yields a final ``problem`` row. Raises OSError."""
    try:
        for placed in decode_file(storage.read_bytes(path)):
            yield {**_row(placed.record), "end": placed.end, "synced": placed.synced}
    except WalDamaged as error:
        yield {"problem": str(error)}


def _row(record: WalRecord) -> WalDumpRow:
    match record:
        case Append(index=index, term=term, command=command):
            return {"record": "append", "index": index, "term": term, "command": _command(command)}
        case Truncate(from_index=index):
            return {"record": "truncate", "index": index}
        case HardState(term=term, voted_for=voted_for):
            return {"record": "vote", "term": term, "votedFor": voted_for}
        case FileStart(index=index, term=term):
            return {"record": "start", "index": index, "term": term}
        case Reset(index=index, term=term):
            return {"record": "reset", "index": index, "term": term}


def _command(data: bytes) -> Any:
    """Return a command as JSON values without credentials, or as hex if the bytes cannot be decoded."""
    try:
        return without_secrets(msgspec.to_builtins(decode_stored((data and regular_command(data)) or b"")))
    except msgspec.MsgspecError, UnicodeDecodeError:
        return HIDDEN if may_have_secrets(data) else data.hex()
