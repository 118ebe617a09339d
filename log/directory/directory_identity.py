"""The identity of log directories: ``meta.properties`` as in Kafka (KIP-858), and the list of a node's directories.

A node remembers its directories by their ids, to notice one that comes back empty or is replaced by another. Otherwise
a replica that lost its records would not know it, and could become leader.
"""

import base64
import hashlib
from pathlib import Path
from typing import NamedTuple

import msgspec

from ..environment.storage import Storage
from ..errors import LogError
from ..partition.checkpoint import write_atomically

META_FILE = "meta.properties"
KNOWN_FILE = "log-directories.json"


class ForeignDirectory(LogError):
    """A log directory belongs to another node or another cluster."""

    code = "INVALID_REQUEST"


class DirectoryOwner(NamedTuple):
    """The node that a log directory belongs to."""

    cluster_id: str
    node_id: int


class KnownDirectories(msgspec.Struct, omit_defaults=True):
    """The directories of a node."""

    directories: dict[str, str]  # path by id
    replacements: dict[str, int] = {}  # by id: when a directory was found at the path of another one, in ms


def claim(storage: Storage, path: Path, owner: DirectoryOwner, now_ms: int) -> str:
    """Return the directory's id; a directory without one gets one. Blocks. Raises ForeignDirectory and OSError."""
    file = path / META_FILE
    if storage.exists(file):
        return _read(storage.read_bytes(file), path, owner)
    directory_id = _new_id(path, owner, now_ms)
    lines = {"cluster.id": owner.cluster_id, "directory.id": directory_id, "node.id": owner.node_id, "version": 1}
    text = "".join(f"{key}={value}\n" for key, value in lines.items())
    write_atomically(storage, file, text.encode())
    return directory_id


def _new_id(path: Path, owner: DirectoryOwner, now_ms: int) -> str:
    """Return a new directory id: 22 characters, as Kafka's ids. It depends on the time, so a successor differs."""
    digest = hashlib.blake2b(f"{owner.cluster_id} {owner.node_id} {path} {now_ms}".encode(), digest_size=16).digest()
    return base64.urlsafe_b64encode(digest).decode().rstrip("=")


def _read(data: bytes, path: Path, owner: DirectoryOwner) -> str:
    lines = (line.partition("=") for line in data.decode(errors="replace").splitlines() if not line.startswith("#"))
    found = {key.strip(): value.strip() for key, _, value in lines}
    whose = DirectoryOwner(
        found.get("cluster.id", ""), int(found["node.id"]) if found.get("node.id", "").isdecimal() else -1
    )
    if whose != owner or not found.get("directory.id"):
        raise ForeignDirectory(
            f"{path} belongs to node {whose.node_id} of cluster {whose.cluster_id}, but this is node {owner.node_id} "
            f"of {owner.cluster_id}; use another directory in log.dirs, or empty this one, {META_FILE} included"
        )
    return found["directory.id"]


def read_known(storage: Storage, data: Path) -> KnownDirectories:
    """Return the directories that the node had last. Blocks.

    An unreadable or missing list counts as empty.
    """
    try:
        return msgspec.json.decode(storage.read_bytes(data / KNOWN_FILE), type=KnownDirectories)
    except (FileNotFoundError, msgspec.MsgspecError):
        return KnownDirectories({})


def write_known(storage: Storage, data: Path, known: KnownDirectories) -> None:
    """Store the node's directories durably. Blocks. Raises OSError."""
    write_atomically(storage, data / KNOWN_FILE, msgspec.json.encode(known))
