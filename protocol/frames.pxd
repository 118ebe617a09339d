cimport cython

from ottla.log.primitives cimport i64

cpdef bytes encode_short_request(list positions, bint is_fetch=*)

@cython.locals(at=i64)
cpdef list decode_short_request(message)
cpdef bytes encode_short_response(list results)

@cython.locals(at=i64, head=i64, start=i64, results_end=i64, data=object)
cpdef list decode_short_response(message)
