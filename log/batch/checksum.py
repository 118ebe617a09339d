"""CRC-32C (Castagnoli, RFC 3720 appendix B.4), the checksum of Kafka's v2 batches and of Ottla's own files."""

from contextlib import suppress
from importlib.machinery import PathFinder
from importlib.util import find_spec, module_from_spec
from typing import Protocol

from ..model import Buffer


class _Checksum(Protocol):
    def __call__(self, data: Buffer, value: int = 0, /) -> int: ...


def _by_crc32c_extension() -> _Checksum:
    """Load only the extension of the package crc32c. The whole package takes 20 times as long to import."""
    package = find_spec("crc32c")
    spec = package and PathFinder.find_spec("crc32c._crc32c", package.submodule_search_locations or [])
    if spec is None or spec.loader is None:
        raise ImportError("crc32c is missing, or has another layout")
    extension = module_from_spec(spec)
    spec.loader.exec_module(extension)
    implementation: _Checksum = extension.crc32c
    return implementation


def _by_crc32c_package() -> _Checksum:
    from crc32c import crc32c as implementation  # uses SSE4.2 or ARMv8 instructions; accepts any buffer without a copy

    return implementation


def _choose() -> _Checksum:
    with suppress(ImportError, AttributeError):
        return _by_crc32c_extension()
    return _by_crc32c_package()


crc32c: _Checksum = _choose()
"""Returns the CRC-32C of ``data``, 0 to 2^32-1. ``value`` is the CRC of the bytes before ``data``, if any."""
