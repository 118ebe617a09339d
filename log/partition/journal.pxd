cimport cython

from ottla.log.primitives cimport i64


@cython.final
cdef class Generation:
    cdef public i64 size_bytes, written_bytes
    cdef public list pending
    cdef public dict unsynced, last, cancelled
    cdef public object file_number, tag


@cython.final
cdef class Journal:
    cdef public bint is_enabled, is_full, _is_closed, _has_files
    cdef public Generation _current, _sealed
    cdef dict _files
    cdef object _storage, _disk, _rng, _lock, _retire_lock

    # callbacks: commit, _sync
    cpdef bint has_room(self)
    cpdef add(self, bytes name, base, position, bytes data, sync)
    cdef _commit(self)
    cdef _write(self, Generation generation)
    cpdef bint needs_flush(self)
