"""Measures a node's memory under a crowd of clients: ``python -m tests.benchmarks.bench_memory [--clients 2000]``.

The quorum's leader, one of three nodes, gets slow and fast readers and writers of Kafka's protocol, the SDK and HTTP,
with and without TLS. An ordinary producer writes meanwhile. ``--files 256`` limits the nodes' open files, and
``--kinds`` chooses some kinds of clients.
"""

import argparse
import asyncio
import json
import logging
import resource
import ssl
import statistics
import sys
import tempfile
import time
from pathlib import Path

import uvloop

from ottla.broker.settings import Settings
from tests.helpers.certificates import node_files
from tests.processes.crowd import KINDS, prepared, reset_peak, status_bytes
from tests.processes.harness import Cluster, with_file_limit

MB = 1 << 20


async def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, default=2000)
    parser.add_argument("--seconds", type=float, default=40)
    parser.add_argument("--rest", type=float, default=60, help="seconds until the last measurement")
    parser.add_argument("--files", type=int)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--only", choices=("slow", "fast", "tls", "plain"))
    options = parser.parse_args()
    logging.getLogger("asyncio").setLevel(logging.ERROR)  # clients write to connections that the node has closed
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory:
        certificate, _, ca = node_files(Path(directory))
        cluster = Cluster(Path(directory), 3, "--set", f"tls.cert={certificate}", "--set", f"tls.ca={ca}", kafka=True)
        for each in cluster if options.files else ():
            each.command = with_file_limit(options.files)
        tls = ssl.create_default_context(cafile=ca)
        async with cluster, prepared(cluster, tls, 40 if options.files else 100) as (node, crowd, witness):
            idle, term = node.rss_bytes(), node.describe()["quorum_term"]
            reset_peak(node)
            clients = [
                (
                    kind,
                    {"slow": True, "fast": False}.get(options.only, slow),
                    {"tls": True, "plain": False}.get(options.only, tls),
                )
                for kind, slow, tls in crowd.mix(options.clients, tuple(options.kinds))
            ]
            until_s = time.monotonic() + options.seconds
            async with crowd.running(clients):
                await witness.write_until(lambda: time.monotonic() > until_s)
            await asyncio.sleep(options.rest)
            assert node.running, node.log[-3000:]
            peak, after = status_bytes(node, "VmHWM"), node.rss_bytes()
            lost, elections = await witness.lost(crowd), node.describe()["quorum_term"] - term
            logged = [json.loads(line) for line in node.log.splitlines() if line.startswith("{")]
    for (kind, result), count in sorted(crowd.results.items()):
        print(f"{kind:<24}{result:<20}{count:>7}")
    print("the node's warnings:", *sorted({each["event"] for each in logged if each["level"] == "warning"}))
    errors = [each for each in logged if each["level"] == "error"]
    print(
        f"the node's errors: {len(errors)}",
        *{f"\n{each['event']} {each.get('exception', '')[-700:]}" for each in errors},
    )
    ratio = (peak - idle) / Settings().inflight_bytes_max
    print(f"{len(clients)} clients: idle {idle / MB:.0f} MB, peak {peak / MB:.0f} MB, afterwards {after / MB:.0f} MB")
    print(f"growth / inflight.bytes.max   {ratio:6.2f}    must <= 1.5")
    print(f"above idle afterwards         {(after - idle) / MB:6.0f} MB must <= 100")
    print(f"acknowledged records lost     {lost:6}    of {crowd.acknowledged + len(witness.seconds)}")
    print(f"elections                     {elections:6}")
    print(f"the ordinary producer         {statistics.median(witness.seconds) * 1000:6.0f} ms for a record")
    return int(ratio > 1.5 or after - idle > 100 * MB or lost > 0 or elections > 0 or bool(errors))


if __name__ == "__main__":
    sys.exit(uvloop.run(main()))
