"""The load programs of bench_shapes."""
