"""``python -m tests.compatibility`` runs every case with every client, and writes docs/reference/compatibility.md.

``--target kafka`` runs the same cases against Apache Kafka. A failure there is a fault of the case or the client.
``--ci`` runs a short selection with every client.
With OTTLA_REQUIRE_ALL=1, a client that cannot be installed is an error.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from .install import CACHE, install
from .oracle import version
from .table import ORACLE, document, read_rows, tally

ROOT = Path(__file__).parents[2]
DOCUMENT = ROOT / "docs/reference/compatibility.md"
# A plain pytest runs the cases that need the tree's own code beside the clients, or Kafka's classes.
CASES = sorted(str(path) for path in Path(__file__).parent.glob("test_*.py") if "kafka_reads" not in path.name)
SELECTION = (
    "test_records.py::test_produce_and_consume_with_every_codec",
    "test_records.py::test_what_the_sdk_writes_the_client_reads",
    "test_records.py::test_low_level_interfaces_write_and_read",
    "test_compacted.py",
    "test_groups.py::test_a_group_reads_commits_and_continues_where_it_was",
    "test_groups.py::test_a_group_is_listed_described_and_deleted",
    "test_groups.py::test_a_group_is_reset_by_a_negative_commit",
    "test_transactions.py::test_readers_get_what_is_committed",
    "test_transactions.py::test_offsets_count_with_the_records",
    "test_admin.py::test_a_topic_is_made_described_grown_and_deleted",
    "test_admin.py::test_offsets_are_found_by_time_to_the_record",
)
"""The cases of ``--ci``. None of them kills a node: how soon a client recovers from that is up to the client."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.compatibility", description=__doc__)
    parser.add_argument("--target", choices=("ottla", "kafka"), default="ottla", help="what the clients talk to")
    parser.add_argument("--clients", type=Path, default=CACHE, help="where they are installed (default: %(default)s)")
    parser.add_argument("--processes", type=int, default=2, help="that run cases at once (default: 2)")
    parser.add_argument("--secured", action="store_true", help="the cluster checks permissions, and clients log in")
    parser.add_argument("--ci", action="store_true", help="run a short selection with every client, and write no page")
    parser.add_argument("--no-page", action="store_true", help="run every case, but write no page")
    parser.add_argument("more", nargs="*", help="for pytest, after --; then no document is written")
    asked = parser.parse_args()
    kafka, clients = asked.target == "kafka", asked.clients.absolute()
    missing = install(clients, applications=not asked.ci)
    if missing and os.environ.get("OTTLA_REQUIRE_ALL", "0") not in ("", "0"):
        raise SystemExit(f"OTTLA_REQUIRE_ALL is set, but these cannot be installed: {', '.join(missing)}")
    cases = [str(Path(__file__).parent / case) for case in SELECTION] if asked.ci else CASES
    with TemporaryDirectory() as directory:
        results = Path(directory) / "results"
        results.touch()
        code = run(clients, results, kafka, asked.processes, cases + asked.more, secured=asked.secured)
        rows = read_rows(results)
    if asked.more or asked.secured or asked.ci or asked.no_page:
        return code
    if kafka:
        jars = asked.clients / "kafka" / "jars"
        ORACLE.write_text(json.dumps({"version": version(jars), **tally(rows)}, indent=2) + "\n")
    else:
        DOCUMENT.write_text(document(rows))
        print(f"{DOCUMENT} is written", file=sys.stderr)
    return code


def run(clients: Path, results: Path, kafka: bool, processes: int, arguments: list[str], *, secured: bool) -> int:
    """Run pytest with the clients' directory and the target in its environment. Returns its exit code."""
    environment = {
        **os.environ,
        "OTTLA_COMPATIBILITY_CLIENTS": str(clients),
        "OTTLA_COMPATIBILITY_RESULTS": str(results),
    }
    if secured:
        environment["TESTS_COMPATIBILITY_SECURED"] = "1"
    if kafka:
        if shutil.which("java") is None or not (clients / "kafka" / "jars").is_dir():
            raise SystemExit("Apache Kafka needs java and its jars, which are not there")
        environment["OTTLA_COMPATIBILITY_KAFKA"] = str(clients / "kafka" / "jars")
    ways = ("-n", str(processes), "--dist", "loadgroup", "-p", "no:cacheprovider", "-q", "--failures-at-once")
    return subprocess.run((sys.executable, "-m", "pytest", *ways, *arguments), cwd=ROOT, env=environment).returncode


if __name__ == "__main__":
    sys.exit(main())
