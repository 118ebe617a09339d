"""Portable forms of system calls, for the packages that are built on the SDK."""

from ottla.log.environment.system import (
    boot_id,
    exit_descriptor,
    is_open_for_writing,
    loopback_id,
    path_of,
    private_bytes,
    sync_file,
)

__all__ = ["boot_id", "exit_descriptor", "is_open_for_writing", "loopback_id", "path_of", "private_bytes", "sync_file"]
