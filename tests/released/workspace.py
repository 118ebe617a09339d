"""Runs the nodes and commands of a release, or of this tree, in one directory. A recording is its archive.

Stored state names ports and absolute paths, as the source of a mirror and an Iceberg table do. So each recording has
a fixed directory and fixed ports, and a lock keeps other test processes away from them.
"""

import fcntl
import json
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import tarfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from ottla.client import RequestFailed, sync
from ottla.raft.peers.feature_levels import KNOWN
from tests.helpers.polling import DEADLINE_S, wait_until
from tests.processes.harness import is_ready
from tests.upgrade.releases import Release

from .releases import archive_of

FIRST_PORTS = {
    "standby": 27_500,
    "promoted": 27_510,
    "streams": 27_520,
    "connectors": 27_530,
    "connectors_restored": 27_540,
    "connectors_restored_idle": 27_550,
    "connectors_switched": 27_560,
    "connectors_switched_idle": 27_570,
    "queues": 27_580,
    "windows": 27_590,
    "credentials": 27_600,
}
"""For each recording. They are above the ports that tests reserve, and below the ephemeral ones."""
PORT_COUNT = 10
LEVELS_OF_TESTS = ["newest", pytest.param("recorded", marks=pytest.mark.nightly)]
"""Whether a test finalizes the cluster before it continues a recording."""
OTTLA = ("-P", "-m", "ottla.cli.main")
NODE_SETTINGS = (
    f"offsets.retention.minutes={2**31 - 1}",  # a recording is opened years later
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "disk.ballast.bytes=0",
    "group.streams.initial.rebalance.delay.ms=0",
)


class Node(NamedTuple):
    """A cluster of one node, and a client of this tree."""

    http: str
    kafka: str
    client: sync.Client
    login: str = ""  # the options with which commands log in

    def create(self, *topics, partitions=1):
        for topic in topics:
            self.client.admin.create_topic(topic, partitions=partitions, config={"retention.ms": -1})

    def keep_records(self):
        """Let the topics that programs create outlast the years too."""
        self.client.admin.alter_broker_config(None, {"log.retention.ms": -1})

    def topics(self):
        return [topic.name for topic in self.client.admin.list_topics(current=True)]

    def records(self, topic, **types):
        """Return the committed records, by partition and offset."""
        if topic not in self.topics():
            return []
        with self.client.consumer(topic, start="earliest", **types) as consumer:
            return sorted(consumer.read_to_end(), key=lambda record: (record.partition, record.offset))

    def end_offsets(self, topic):
        return [each.end_offset for each in self.client.admin.describe_topic(topic, current=True).partitions]

    def committed(self, group):
        """Return a group's offsets by topic and partition."""
        try:
            partitions = self.client.admin.describe_group(group).partitions
        except RequestFailed as error:
            if error.code != "OTTLA-GROUP-ID-NOT-FOUND":
                raise
            return {}
        return {(each.topic, each.partition): each.committed for each in partitions}


class Workspace:
    """``release`` runs the processes that are started next. None is this tree."""

    def __init__(self, directory: Path, ports: Sequence[int], release: Release | None = None) -> None:
        self.directory, self.ports, self.release = directory, ports, release
        self._running: dict[str, subprocess.Popen] = {}
        (directory / "logs").mkdir(parents=True)

    def _process_options(self):
        inherited = self.release.environment if self.release else os.environ
        environment = {name: value for name, value in inherited.items() if not name.startswith("OTTLA_")}
        environment["PATH"] = os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])  # for `python`
        environment["DLT_DATA_DIR"] = str(self.directory / "dlt")
        return {"cwd": self.directory, "env": environment, "stdin": subprocess.DEVNULL, "text": True}

    def python(self, *arguments, check=True):
        command = [sys.executable, *arguments]
        done = subprocess.run(command, capture_output=True, timeout=DEADLINE_S, **self._process_options())
        assert done.returncode == 0 or not check, f"{arguments}:\n{done.stdout}{done.stderr}\n{self.logs()}"
        return done.stdout

    def ottla(self, node, command, **options):
        return self.python(*OTTLA, *f"{command} --servers {node.http} {node.login}".split(), **options)

    @contextmanager
    def running(self, name, command, *, killed=False):
        """Run a command of ottla during the block. It must then stop cleanly, unless it is ``killed``."""
        with (self.directory / "logs" / name).open("a") as log:
            arguments = [sys.executable, *OTTLA, *command.split()]
            process = self._running[name] = subprocess.Popen(
                arguments, stdout=log, stderr=log, **self._process_options()
            )
        try:
            yield
            if not killed:
                process.terminate()
                code = process.wait(DEADLINE_S)
                assert code in (0, 128 + signal.SIGTERM), f"{name} has ended with {code}:\n{self.logs()}"
        finally:
            del self._running[name]
            process.kill()
            process.wait()

    @contextmanager
    def node(self, number=0, flags="", login=dict) -> Iterator[Node]:
        """Run the cluster with this number, which has two of the ports.

        ``login`` is called when the node is ready, and returns arguments for ``connect``.
        """
        name, (http, kafka) = f"cluster-{number}", (f"127.0.0.1:{self.ports[2 * number + n]}" for n in (0, 1))
        settings = " ".join([flags, *(f"--set {setting}" for setting in NODE_SETTINGS)])
        with self.running(name, f"start --data {name} --http {http} --kafka {kafka} --log-level warning {settings}"):
            self.wait_until(lambda: is_ready(http), f"{name} is ready")
            with sync.connect(http, **login()) as client:
                yield Node(http, kafka, client)

    def finalize(self, node):
        """Raise a cluster to the newest level. One that is older than the last release has done so at its start."""
        level = json.loads(self.ottla(node, "upgrade status -o json"))["level"]
        for _ in range(level, KNOWN.newest):
            self.ottla(node, "upgrade finalize -y")

    def wait_until(self, condition, what, accept=bool):
        """Fails at once if a process ends."""

        def checked():
            for name, process in self._running.items():
                assert process.poll() is None, f"{name} has ended:\n{self.logs()}"
            return condition()

        return wait_until(checked, what, accept=accept, explain=self.logs, interval_s=0.2)

    def logs(self):
        return "\n".join(f"--- {path.name}\n{path.read_text()[-3000:]}" for path in self.directory.glob("logs/*"))

    def save(self, archive):
        def without_local_details(member):
            member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
            return None if member.name == "./logs" or member.name.endswith("__pycache__") else member

        with tarfile.open(archive, "x:gz") as stored:
            stored.add(self.directory, ".", filter=without_local_details)


@contextmanager
def reserved(recording, release=None) -> Iterator[Workspace]:
    """Yield the empty workspace of a recording."""
    directory, first = Path(f"/tmp/ottla-released-{recording}"), FIRST_PORTS[recording]
    with Path(f"{directory}-{os.getuid()}.lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        shutil.rmtree(directory, ignore_errors=True)  # of a test that was killed
        directory.mkdir(mode=0o700)
        try:
            yield Workspace(directory, range(first, first + PORT_COUNT), release)
        finally:
            shutil.rmtree(directory, ignore_errors=True)


@contextmanager
def opened(commit, recording) -> Iterator[Workspace]:
    """Yield what a release has recorded, for this tree to continue."""
    with reserved(recording) as workspace:
        with tarfile.open(archive_of(commit, recording)) as stored:
            stored.extractall(workspace.directory)
        yield workspace
