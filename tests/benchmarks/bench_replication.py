"""Measures replication over slow and long links: ``python -m tests.benchmarks.bench_replication``.

It runs in the simulator's virtual time, so the figures show the protocol's limits, and depend on no hardware.
"""

from tests.mirror.distance import mirrored_rate
from tests.simulation.distant_replicas import MB, acknowledged_rate, distant_rate, node_returns

ROUND_TRIP_S = 0.06


def main() -> None:
    for state, is_in_sync in (("in sync", True), ("catching up", False)):
        rate = distant_rate(ROUND_TRIP_S, 100, is_in_sync=is_in_sync)
        print(f"one partition at 60 ms, {state}: {rate / MB:.0f} MB/s")
    print(f"one partition at 60 ms, acks=all: {acknowledged_rate(ROUND_TRIP_S, 60) / MB:.0f} MB/s")
    for mbit, megabytes in ((40, 48), (6, 12)):
        found = node_returns(mbit, megabytes)
        print(
            f"a node returns at {mbit} Mbit/s: it uses {found.bytes_per_s * 8 / MB / mbit:.0%} of the link;"
            f" writes take {found.median_write_s * 1000:.0f} ms, p90 {found.p90_write_s * 1000:.0f} ms"
        )
    print(f"one mirrored partition at 60 ms: {mirrored_rate(ROUND_TRIP_S, 100) / MB:.0f} MB/s")


if __name__ == "__main__":
    main()
