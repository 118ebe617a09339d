cdef class SystemClock:
    pass  # callbacks: now_ms, monotonic
