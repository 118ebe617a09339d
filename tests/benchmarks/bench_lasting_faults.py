"""One of three nodes gets a fault that stays: how long do writes and transactions wait, and how slow do they remain?

    python -m tests.benchmarks.bench_lasting_faults [--jars DIR] [--systems ottla,kafka] [--faults delay,loss]
        [--controller] [--sdk] [--jobs 1] [--directory DIR]
    python -m tests.benchmarks.bench_lasting_faults --faults overload,rolling-restart [--minutes 20]

It needs root, util-linux, iproute2, nftables and gcc. Each row has a new cluster with default timeouts, in network
namespaces of its own, and takes about two minutes, after the warm-up of Kafka. Each node leads one partition and
coordinates two transactional ids.
confluent-kafka writes records of 2 kB to each partition and commits transactions over all three, one at a time, beside
300 kB/s to another topic. The faulty node is the controller only with ``--controller``.

    hung-syncs   no sync returns                  slow-link     2 Mbit/s in each direction
    slow-syncs   1 s each, with flush.messages=1  cut-link      no packets between it and one other node
    hung-reads   no read of a data file returns   closed-port   the other nodes cannot connect to it
    delay        300 ms more for a round trip     small-mtu     its packets above 1,400 bytes are dropped
    loss         10 % in each direction           little-cpu    it runs for 20 ms in every 250 ms

"resume" is the longest wait of any operation in the 75 s of the fault; ">" means that it still waited then. "median"
compares the 15 s before the fault with the seconds 60 to 75, for the partition or id with the worst ratio.

The controls must demote nobody. In ``overload``, producers keep 64 MiB of small requests waiting for all nodes.
"""

import argparse
import asyncio
import contextlib
import math
import shutil
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.benchmarks.warm_up import LIMIT_S
from tests.chaos.lasting.real import FAULTS, Kafka, Ottla, System, run_and_exit
from tests.chaos.proc import machines, sandbox

WARM_S, WINDOW_S, SETTLED_S = 5.0, 15.0, 60.0
BALLAST_BYTES_PER_S = 300_000
OVERLOADING_PRODUCERS = 4
CONTROLS = ("overload", "rolling-restart")
ROW = "{:16} {:6} {:>8} {:>32} {:>8} {:>32}  {}"


async def disturb(system: System, fault: str, options: argparse.Namespace) -> str:
    """Return a remark when the last window is due."""
    peer, follower, controller = await system.roles()
    if fault == "overload":
        for _ in range(OVERLOADING_PRODUCERS):
            system.kafka_clients.load(math.inf, 500, **{"batch.num.messages": 1, "enable.idempotence": False})
        await asyncio.sleep(60 * options.minutes)
        return f"{system.kafka_clients.ballast_bytes / 1e6:.0f} MB written"
    if fault == "rolling-restart":
        for number in (peer, controller, follower):
            await system.machines.stop(number)
            system.start_node(number)
            await system.until_ready()
            await system.until_in_sync()
        await asyncio.sleep(WINDOW_S)
        return "no fault"
    sick = controller if options.controller else follower
    FAULTS[fault](system.machines, sick, peer)
    await asyncio.sleep(SETTLED_S)
    return f"fault at n{sick}" + (f"-n{peer}" if fault == "cut-link" else "")


def figures(system: System, kind: str, healthy_s: dict[str, float], began_s: float) -> tuple[str, str]:
    probes = {name: each for name, each in system.probes.latencies.items() if name.startswith(kind)}
    longest_s = max(each.longest_s(began_s) for each in probes.values())
    still_waits = any(each.waiting_s() >= longest_s for each in probes.values())
    medians_s = {name: each.median_s(time.monotonic() - WINDOW_S) for name, each in probes.items()}
    worst = max(probes, key=lambda name: medians_s[name] / healthy_s[name])
    before_ms, after_ms = 1000 * healthy_s[worst], 1000 * medians_s[worst]
    median = f"{before_ms:.1f} -> {after_ms:.1f} ms = {after_ms / before_ms:.1f} x"
    return f"{'>' * still_waits}{longest_s:.1f} s", "stopped" if probes[worst].waiting_s() > WINDOW_S else median


async def measure(options: argparse.Namespace, name: str, fault: str, directory: str) -> None:
    system = Ottla(Path(directory)) if name == "ottla" else Kafka(Path(directory), options.jars.absolute())
    await system.start(flushes=fault == "slow-syncs", sdk=options.sdk and name == "ottla")
    system.kafka_clients.load(BALLAST_BYTES_PER_S, 30_000)
    await asyncio.sleep(WARM_S + WINDOW_S)
    began_s = time.monotonic()
    healthy_s = {probe: each.median_s(began_s - WINDOW_S) for probe, each in system.probes.latencies.items()}
    remark = await disturb(system, fault, options)
    await asyncio.sleep(WINDOW_S)
    cells = [cell for kind in ("write", "transaction") for cell in figures(system, kind, healthy_s, began_s)]
    demoted = ", ".join(f"n{number}" for number in system.demoted()) or "nobody"
    remark += "".join(f"; n{number} named" for number in system.named() if number not in system.demoted())
    ended = "".join(f"; n{number} ended" for number, each in system.machines.servers.items() if each.poll() is not None)
    print(ROW.format(fault, name, *cells, f"{demoted} ({remark}{ended})"))


def run_row(options: argparse.Namespace, name: str, fault: str) -> int:
    directory = Path(tempfile.mkdtemp(prefix=f"{name}-{fault}-", dir=options.directory)).resolve()
    with contextlib.ExitStack() as stack:
        if options.directory is None:
            stack.callback(shutil.rmtree, directory)
        arguments = [*sys.argv[1:], "--row", name, fault, str(directory)]
        if code := sandbox.run_inside(__spec__.name, arguments, limit_s=900 + LIMIT_S + 60 * options.minutes):
            print(f"{fault} with {name} has failed with the exit code {code}", flush=True)
        return code


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jars", type=Path, help="of Apache Kafka")
    parser.add_argument("--systems", help="by default ottla, and with --jars also kafka")
    parser.add_argument("--faults", default=",".join(FAULTS), help=f"also {' and '.join(CONTROLS)}")
    parser.add_argument("--controller", action="store_true", help="the faulty node is the controller")
    parser.add_argument("--sdk", action="store_true", help="measure Ottla with its SDK")
    parser.add_argument("--minutes", type=float, default=20, help="of the overload")
    parser.add_argument("--jobs", type=int, default=1, help="rows at a time; each should have a core")
    parser.add_argument("--directory", help="keep the nodes' logs and data in it")
    parser.add_argument("--row", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.row:
        run_and_exit(measure(options, *options.row))
    available = ["ottla", "kafka"] if options.jars else ["ottla"]
    systems, faults = options.systems.split(",") if options.systems else available, options.faults.split(",")
    if unknown := sorted(({*systems} - {*available}) | ({*faults} - {*FAULTS, *CONTROLS})):
        parser.error("kafka needs --jars" if unknown == ["kafka"] else f"unknown: {', '.join(unknown)}")
    if reason := machines.why_not():
        parser.error(reason)
    print(ROW.format("fault", "system", "resume", "median write", "resume", "median transaction", "demoted"))
    sys.stdout.flush()
    with ThreadPoolExecutor(options.jobs) as pool:
        rows = [pool.submit(run_row, options, name, fault) for fault in faults for name in systems]
    return int(any(row.result() for row in rows))


if __name__ == "__main__":
    raise SystemExit(main())
