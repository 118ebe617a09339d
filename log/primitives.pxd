# The primitives of the compiled data path: the only code that uses pointers.
#
# compile_data_path.py builds the methods of each struct layout from them. Their interpreted form is ``struct`` itself.

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_GET_SIZE
from libc.string cimport memcpy

ctypedef long long i64

cdef extern from *:
    """
    /* Big-endian numbers of 1, 2, 4 or 8 bytes. Compilers turn these into one instruction where there is one. */
    static inline unsigned long long ottla_load(const unsigned char *bytes, int size) {
        unsigned long long value = 0;
        memcpy(&value, bytes, size);
    #if PY_LITTLE_ENDIAN
        value = __builtin_bswap64(value);
    #endif
        return value >> (64 - 8 * size);
    }
    static inline void ottla_store(unsigned char *bytes, int size, unsigned long long value) {
        value <<= 64 - 8 * size;
    #if PY_LITTLE_ENDIAN
        value = __builtin_bswap64(value);
    #endif
        memcpy(bytes, &value, size);
    }
    /* Cython calls PySequence_GetSlice for data[start:end] of typed bytes, which creates three temporary objects. */
    static inline PyObject *ottla_slice(PyObject *data, Py_ssize_t start, Py_ssize_t end) {
        if (PyBytes_CheckExact(data) && 0 < start && start <= end && end <= PyBytes_GET_SIZE(data))
            return PyBytes_FromStringAndSize(PyBytes_AS_STRING(data) + start, end - start);
        return PySequence_GetSlice(data, start, end);  /* also from 0: a slice of all bytes is no copy */
    }
    #define PySequence_GetSlice ottla_slice
    """
    unsigned long long load "ottla_load" (const unsigned char *bytes, int size) noexcept
    void store "ottla_store" (unsigned char *bytes, int size, unsigned long long value) noexcept


cdef inline bint copy_from(object data, i64 position, i64 size, unsigned char *target) except -1:
    """Copy ``size`` bytes at ``position`` of a buffer. Returns False, and copies nothing, unless it has them all."""
    cdef Py_buffer view
    cdef bint fits
    if PyBytes_CheckExact(data):
        fits = 0 <= position <= PyBytes_GET_SIZE(data) - size
        if fits:
            memcpy(target, PyBytes_AS_STRING(data) + position, size)
        return fits
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    fits = 0 <= position <= view.len - size
    if fits:
        memcpy(target, <char *>view.buf + position, size)
    PyBuffer_Release(&view)
    return fits
