"""Runs many histories. OTTLA_POSTGRES names the installation of another version of PostgreSQL.

python -m tests.connect.mirror --seeds 0:500 [--show]
"""

import argparse
import asyncio
import logging
import sys
import tempfile
from collections import Counter

import ottla.client as sdk
from ottla.client.testing import cluster
from tests.connect.postgres_server import server

from .histories import History
from .runs import Run, small_steps

AT_ONCE = 4
"""So many histories run side by side, each with its own server."""
PER_CLUSTER = 60


async def work(seeds, client, directory, results):
    with server() as postgres:
        while seeds:
            seed = seeds.pop(0)
            try:
                results[await Run(seed, postgres, client, directory, f"h{seed}").run()] += 1
            except Exception as error:
                results["failed"] += 1
                print(f"seed {seed}: {type(error).__name__}: {error}", flush=True)


async def run_all(seeds, results):
    with tempfile.TemporaryDirectory() as directory, small_steps():
        async with cluster() as servers, sdk.connect(servers) as client:
            await asyncio.gather(*(work(seeds, client, directory, results) for _ in range(min(AT_ONCE, len(seeds)))))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="0:500", help="FIRST:END, or numbers with commas")
    parser.add_argument("--show", action="store_true", help="print the histories, and the log of the connectors")
    arguments = parser.parse_args()
    first, is_range, end = arguments.seeds.partition(":")
    seeds = list(range(int(first), int(end)) if is_range else map(int, first.split(",")))
    logging.basicConfig(level=logging.CRITICAL)
    if arguments.show:
        logging.getLogger("ottla.connect").setLevel(logging.INFO)
        for history in map(History, seeds):
            print(history.source, *history.setup[1:], *(f"{kind}: {text}" for kind, text in history.steps), sep="\n")
    results = Counter()
    for begin in range(0, len(seeds), PER_CLUSTER):
        asyncio.run(run_all(seeds[begin : begin + PER_CLUSTER], results))
    print(dict(results))
    return int("failed" in results)


if __name__ == "__main__":
    sys.exit(main())
