"""The clusters and load programs of bench_shapes."""
