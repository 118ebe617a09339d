from ottla.log.primitives cimport i64

# A leader checks the framing of every compressed batch: _gzip_bound, _snappy_bound, _lz4_bound, _lz4_frame, _zstd_bound.
cpdef i64 decompressed_size_bound(codec, data)
