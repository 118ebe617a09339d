# The primitives of the compiled data path: the only code that uses pointers.
#
# tools/compile_data_path.py builds the methods of each struct layout from them. It also replaces a few calls by the
# functions at the end. So the interpreted form of a primitive is a function of Python's library, or of a dependency.

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_GET_SIZE
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_CheckExact, PyByteArray_GET_SIZE
from cpython.exc cimport PyErr_SetFromErrno
from libc.errno cimport EINTR, errno
from libc.string cimport memcpy
from posix cimport unistd

ctypedef long long i64

cdef extern from *:
    """
    /* Numbers of 1, 2, 4 or 8 bytes. Compilers turn these into one instruction where there is one. */
    static inline unsigned long long ottla_load(const unsigned char *bytes, int size, int is_big_endian) {
        unsigned long long value = 0;
        memcpy(&value, bytes, size);
        if (is_big_endian != PY_BIG_ENDIAN)
            value = __builtin_bswap64(value);
        return is_big_endian ? value >> (64 - 8 * size) : value;
    }
    static inline void ottla_store(unsigned char *bytes, int size, int is_big_endian, unsigned long long value) {
        if (is_big_endian)
            value <<= 64 - 8 * size;
        if (is_big_endian != PY_BIG_ENDIAN)
            value = __builtin_bswap64(value);
        memcpy(bytes, &value, size);
    }
    /* Cython calls PySequence_GetSlice for data[start:end] of typed bytes, which creates three temporary objects. */
    static inline PyObject *ottla_slice(PyObject *data, Py_ssize_t start, Py_ssize_t end) {
        if (PyBytes_CheckExact(data) && 0 < start && start <= end && end <= PyBytes_GET_SIZE(data))
            return PyBytes_FromStringAndSize(PyBytes_AS_STRING(data) + start, end - start);
        if (PyByteArray_CheckExact(data) && 0 <= start && start <= end && end <= PyByteArray_GET_SIZE(data))
            return PyByteArray_FromStringAndSize(PyByteArray_AS_STRING(data) + start, end - start);
        return PySequence_GetSlice(data, start, end);  /* also from 0: a slice of all bytes is no copy */
    }
    #define PySequence_GetSlice ottla_slice

    /* CRC-32C by the instruction of SSE 4.2, if this processor turns out to have it. */
    #if defined(__x86_64__) && defined(__linux__)
    #define ottla_has_crc32c() __builtin_cpu_supports("sse4.2")
    __attribute__((target("sse4.2"), unused)) static unsigned ottla_crc32c(const char *bytes, Py_ssize_t size) {
        unsigned long long crc = 0xFFFFFFFF, word;
        for (; size >= 8; size -= 8, bytes += 8) {
            memcpy(&word, bytes, 8);
            crc = __builtin_ia32_crc32di(crc, word);
        }
        for (; size > 0; size--, bytes++)
            crc = __builtin_ia32_crc32qi((unsigned)crc, (unsigned char)*bytes);
        return ~(unsigned)crc;
    }
    #else
    #define ottla_has_crc32c() 0
    #define ottla_crc32c(bytes, size) 0
    #endif
    """
    bint has_crc32c "ottla_has_crc32c" () noexcept
    unsigned hardware_crc32c "ottla_crc32c" (const char *bytes, Py_ssize_t size) noexcept
    unsigned long long load "ottla_load" (const unsigned char *bytes, int size, bint is_big_endian) noexcept
    void store "ottla_store" (unsigned char *bytes, int size, bint is_big_endian, unsigned long long value) noexcept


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


# Each of these gets the ``general`` function that it replaces, and handles only the common arguments itself.

cdef inline bint is_small(object data) noexcept:
    return PyBytes_CheckExact(data) and PyBytes_GET_SIZE(data) <= 4096


cdef inline object crc32c(object general, object data):
    """The library chooses between instructions and portable code. For few bytes, its call costs more than its work."""
    if is_small(data) and has_crc32c():
        return hardware_crc32c(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
    return general(data)


cdef inline i64 pwrite(object general, int descriptor, object data, i64 position):
    """A small write keeps the GIL, which another thread might not return for milliseconds."""
    cdef i64 written = -1
    if is_small(data):
        written = unistd.pwrite(descriptor, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), position)
        if written < 0 and errno != EINTR:
            PyErr_SetFromErrno(OSError)
    return written if written >= 0 else general(descriptor, data, position)


cdef inline str decode(object general, object data, str encoding):
    if PyBytes_CheckExact(data) and encoding == "utf-8":
        return (<bytes>data).decode("utf-8")
    return general(data, encoding)


cdef inline bytes to_bytes(object general, object data):
    if PyBytes_CheckExact(data):
        return data
    if PyByteArray_CheckExact(data):
        return PyByteArray_AS_STRING(data)[:PyByteArray_GET_SIZE(data)]
    return general(data)
