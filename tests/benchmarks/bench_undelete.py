"""Compares an undelete with the restore of a backup: ``python -m tests.benchmarks.bench_undelete``.

Records have 1 KB. The nodes are restarted before the undelete, so that their peak memory is its own.
"""

import argparse
import asyncio
import re
import shutil
import tempfile
import time
from pathlib import Path

from ottla.client import connect
from tests.processes.harness import Cluster

from .bench_backup import TOPIC, command, fill


def peak_mb(node):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())[1]) // 1024


async def run(megabytes, nodes, directory):
    async with Cluster(directory, nodes) as cluster, connect(cluster.servers) as client:
        await fill(client, megabytes)
        backup = str(directory / "backup"), "--servers", ",".join(cluster.servers)
        await command("backup", "create", *backup)
        restore_s = await command("backup", "restore", *backup, "--topic", TOPIC, "--as", "new.")
        await client.admin.delete_topic(f"new.{TOPIC}", for_good=True)
        shutil.rmtree(backup[0])
        await client.admin.delete_topic(TOPIC)
        for node in cluster:
            await node.stop()
            await node.start()
            await node.until_ready()
        began_s, reports = time.perf_counter(), []
        await client.admin.undelete_topic(TOPIC, on_progress=reports.append)
        seconds = time.perf_counter() - began_s
        print(f"restore {restore_s:.1f} s, undelete {seconds:.1f} s, ratio {seconds / restore_s:.2f}")
        print(f"{len(reports)} progress reports, peak memory of a node {max(map(peak_mb, cluster))} MB")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1_000)
    parser.add_argument("--nodes", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run(options.megabytes, options.nodes, Path(directory)))


if __name__ == "__main__":
    main()
