"""Removes real files from the page cache."""

import os

import pytest

from ottla.common.system import is_resident
from ottla.log.environment.system_file import SystemFile


def evict(file: SystemFile, position: int = 0, size: int = 0) -> None:
    """Evict a part of a file, or all of it. Skips the test where that is impossible, as on tmpfs."""
    if not hasattr(os, "posix_fadvise"):
        pytest.skip("this system cannot evict a file")
    file.sync()
    os.posix_fadvise(file.descriptor, position, size, os.POSIX_FADV_DONTNEED)
    if is_resident(file.descriptor, position, size or file.size()):
        pytest.skip("this file system keeps its files in memory")
    if not hasattr(os, "RWF_NOWAIT"):  # as in conda's Python, where the bytes that were appended last count as cached
        file._opened_size = file.size()
