"""`ottla dev`: runs a cluster on this machine for development, with a process for each node."""

import re
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

import msgspec

from ottla.client.errors import OttlaError
from ottla.common.command_errors import UsageProblem
from ottla.common.durable_files import make_directory
from ottla.common.messages import counted, eprint
from ottla.objects.access import LIKE_URL
from ottla.protocol.addresses import Address

from ..problems import EXIT_DONE, EXIT_INTERRUPTED
from .dev_nodes import (
    CA,
    FILES,
    PASSWORD,
    POLL_S,
    DevNodes,
    check_ports,
    end_on_signals,
    free_ports,
    login_options,
    secure_cluster,
    write_secret,
)
from .dev_state import STATE_FILE, DevState, new_state, read_state, require_state, send_signal, write_state

DEFAULT_DIRECTORY = Path("ottla-dev")
DEFAULT_NODES = 3
DEFAULT_PORT = 7080
DEFAULT_KAFKA_PORT = 9092
FOLLOW_S = 0.2


def run_dev(
    *,
    nodes: int | None,
    data: Path | None,
    base_http: int | None,
    base_kafka: int | None,
    ephemeral: bool,
    detach: bool,
    logs: bool,
    connect: bool = False,
    secure: bool = False,
    remote: Path | None = None,
) -> int:
    """Start the development cluster, and run it until Ctrl-C unless ``detach`` is set. Returns the exit code.

    ``connect`` adds a connector worker, ``secure`` requires logins, and ``remote`` is a directory for tiered storage.
    """
    if ephemeral and (detach or data is not None):
        raise UsageProblem(
            "--ephemeral works with neither --detach nor --data, because its cluster ends with this command",
            hint="Leave --ephemeral out, or the others.",
        )
    if remote is not None and LIKE_URL.match(str(remote)):
        raise UsageProblem("--remote takes a directory here.", hint="For a bucket, use: ottla start --remote URL")
    end_on_signals()
    with _directory(data, ephemeral) as directory:
        is_new = read_state(directory) is None
        state = prepare(directory, nodes, base_http, base_kafka)
        if secure or state.is_secure:
            state = msgspec.structs.replace(state, is_secure=True)
            write_secret(directory)
        if remote is not None:
            state = msgspec.structs.replace(state, remote=str(remote.expanduser().absolute()))
        check_ports(state, is_new=is_new)
        _forget_logins_of_other_clusters(directory, state, is_new=is_new)
        write_state(directory, state)
        cluster = DevNodes(directory)
        try:
            seconds = cluster.start_all()
            if state.is_secure:
                secure_cluster(directory, state)
            rest = cluster.start_worker() if connect else None
            try:
                with suppress(BrokenPipeError) if detach else nullcontext():  # `ottla dev --detach | head -1`
                    _show_ready(cluster, seconds, rest)
                if detach:
                    eprint(f"Stop it:  ottla dev stop --data {directory}")
                else:
                    _stay(cluster, logs)
                return EXIT_DONE
            except KeyboardInterrupt:  # the normal way to end a foreground cluster, so not a failure
                return _stop_all(cluster)
        except BaseException:
            cluster.stop(timeout_s=5.0)
            raise


@contextmanager
def _directory(data: Path | None, ephemeral: bool) -> Iterator[Path]:
    if not ephemeral:
        directory = data or DEFAULT_DIRECTORY
        _prepare_directory(directory)
        yield directory
        return
    directory = Path(tempfile.mkdtemp(prefix="ottla-dev-"))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _prepare_directory(directory: Path) -> None:
    """Create a directory with its parents, and check that it can be written to. Raises OttlaError."""
    try:
        make_directory(directory)
        tempfile.TemporaryFile(dir=directory).close()
    except OSError as error:
        raise OttlaError(
            f"{directory} cannot be used for the cluster's data: {error.strerror}.",
            code="OTTLA-DATA-UNUSABLE",
            hint="With --data DIR, choose a directory that you may write to.",
        ) from error


def prepare(directory: Path, nodes: int | None, base_http: int | None, base_kafka: int | None = None) -> DevState:
    """Load or create the cluster's state. Raises OttlaError if the cluster is running, or has another size or ports."""
    known = read_state(directory)
    if known is None:
        count = DEFAULT_NODES if nodes is None else nodes
        base = DEFAULT_PORT if base_http is None else base_http
        kafka = (0 if base == 0 else DEFAULT_KAFKA_PORT) if base_kafka is None else base_kafka
        free = iter(free_ports(2 * count) if 0 in (base, kafka) else ())
        ports, kafka_ports = ([first + i if first else next(free) for i in range(count)] for first in (base, kafka))
        return new_state(ports, kafka_ports)
    if any(node.alive for node in known.nodes):
        raise OttlaError(
            f"the cluster in {directory} is running.",
            code="OTTLA-DEV-RUNNING",
            hint=f"Stop it: ottla dev stop --data {directory}",
        )
    first = known.nodes[0].port
    first_kafka = known.nodes[0].kafka_port
    as_it_was = base_http in (None, 0, first) and base_kafka in (None, 0, first_kafka)
    if nodes not in (None, len(known.nodes)) or not as_it_was:
        raise OttlaError(
            f"{directory} has a cluster of {counted(len(known.nodes), 'node')}, whose first ports are {first} and, for "
            f"Kafka, {first_kafka}.",
            code="OTTLA-DEV-OTHER-CLUSTER",
            hint="Start it with the same options, or choose another --data. To delete all its topics for good: "
            "ottla dev wipe",
        )
    return known


def _forget_logins_of_other_clusters(directory: Path, state: DevState, *, is_new: bool) -> None:
    """Remove the saved logins that an earlier cluster on these ports has left. They would make every command fail.

    For a new cluster every saved login is stale. Otherwise a login is stale if it trusts only other clusters' CAs.
    """
    from ottla.client.cluster.login import SavedLogin, forget_servers, logins_file  # slow, and only a start needs it

    own = directory / "n1" / "tls" / CA
    own_cas = _certificates(own.read_text()) if own.exists() else set()

    def is_stale(login: SavedLogin) -> bool:
        trusted = _certificates(login.ca or "")
        return is_new or (bool(trusted) and trusted.isdisjoint(own_cas))

    addresses = [Address(host, node.port) for node in state.nodes for host in ("127.0.0.1", "localhost")]
    with suppress(OSError):  # the error of the first request then names the file
        if forgotten := forget_servers(addresses, is_stale):
            eprint(f"Removed the login for {', '.join(forgotten)} from {logins_file()}: it was for another cluster.")


def _certificates(pem: str) -> set[str]:
    return {"".join(body.split()) for body in re.findall(r"BEGIN CERTIFICATE-+([^-]+)", pem)}


def servers_option(state: DevState) -> str:
    """Return the option with which a command reaches this cluster, and warn if another cluster is current."""
    from ottla.client.cluster.connect_options import default_servers
    from ottla.client.cluster.login import current_cluster

    first = state.nodes[0].address
    own = {f"{host}:{node.port}" for node in state.nodes for host in ("127.0.0.1", "localhost")}
    with suppress(OttlaError):  # an unreadable choice must not stop the cluster
        if (default := default_servers()).partition(",")[0] in own:
            return ""
        if default == current_cluster():
            eprint(f"Warning: your commands and programs still act on the current cluster, {default}.")
            eprint(f"To change that: ottla use {first}")
    return f" --servers {first}"


def _show_ready(cluster: DevNodes, seconds: float, rest: str | None) -> None:
    state, leader = cluster.state, cluster.quorum_leader()
    for node in state.nodes:
        role = "leader" if node.number == leader else ""
        kafka = "" if node.kafka_port is None else f"  kafka {node.kafka_address}"
        print(f"n{node.number}  {role:<6}  http {node.address}{kafka}", flush=True)
    if rest is not None:
        print(f"A worker runs connectors. REST: {rest}")
    if state.remote is not None:
        print(f"Remote store: {state.remote}")
    count = len(state.nodes)
    servers = servers_option(state)
    if state.is_secure:
        servers += login_options(cluster.directory)
        print(f"User: admin. Password: {cluster.directory / PASSWORD}. CA for TLS: {cluster.directory / CA}")
    print(f"Ready in {seconds:.1f} s (quorum {count}/{count}).")
    print(f"Try:  echo hello | ottla produce greetings{servers}     ottla consume greetings -f{servers}", flush=True)


class _Watch:
    """Reports when a node ends or starts again, and with ``logs`` prints what the nodes log."""

    def __init__(self, cluster: DevNodes, logs: bool) -> None:
        self._cluster = cluster
        self._logs = logs
        self._alive = {node.number: node.process for node in cluster.state.nodes}
        self._read = {node.number: _size(cluster.log_path(node.number)) for node in cluster.state.nodes}

    def poll(self) -> bool:
        """Report the changes since the last call. Returns whether any node runs."""
        state = self._cluster.state
        for node in state.nodes:
            now = node.process if node.alive else None
            if now != self._alive[node.number]:
                self._alive[node.number] = now
                log = self._cluster.log_path(node.number)
                eprint(f"n{node.number} ended; its log is {log}" if now is None else f"n{node.number} started")
            if self._logs:
                self._copy(node.number)
        return any(node.alive for node in state.nodes)

    def _copy(self, number: int) -> None:
        with self._cluster.log_path(number).open("rb") as log:
            log.seek(self._read[number])
            added = log.read()
        whole = added[: added.rfind(b"\n") + 1]
        self._read[number] += len(whole)
        for line in whole.decode(errors="replace").splitlines():
            eprint(f"n{number} | {line}")


def _size(path: Path) -> int:
    return path.stat().st_size if path.exists() else 0


def _stay(cluster: DevNodes, logs: bool) -> None:
    """Report node events until `ottla dev stop` ends the cluster, or a signal raises KeyboardInterrupt."""
    watch = _Watch(cluster, logs)
    while watch.poll() or not _is_stopped(cluster):
        time.sleep(FOLLOW_S)


def _stop_all(cluster: DevNodes) -> int:
    """Stop the nodes gracefully, or kill them at a second Ctrl-C. Returns the exit code."""
    try:
        with suppress(OSError):  # the terminal may be closed
            eprint("Stopping. Press Ctrl-C again to kill the nodes.")
        cluster.stop()
    except KeyboardInterrupt:
        cluster.kill_all()
        return EXIT_INTERRUPTED
    return EXIT_DONE


def _is_stopped(cluster: DevNodes) -> bool:
    """Return whether a command stopped all nodes. Killed nodes do not count, because they may be restarted soon."""
    return all(node.process is None for node in cluster.state.nodes)


# --- The other commands -----------------------------------------------------------------------------------------------


def stop(directory: Path) -> None:
    """Stop every node gracefully, and record in the state file that no process runs."""
    cluster = DevNodes(directory)
    cluster.stop()
    state = cluster.state
    for node in state.nodes:
        state = state.with_process(node.number, None)
    write_state(directory, msgspec.structs.replace(state, worker=None))


def wipe(directory: Path) -> None:
    """Stop the cluster and delete its data, but no files that `ottla dev` did not create."""
    cluster = DevNodes(directory)
    cluster.kill_all()
    for node in cluster.state.nodes:
        try:
            shutil.rmtree(directory / f"n{node.number}")
        except FileNotFoundError:
            continue
        except OSError as error:
            problem = f"{error.filename or directory} cannot be deleted: {error.strerror or error}."
            raise OttlaError(problem, code="OTTLA-DATA-UNUSABLE") from error
    for name in (STATE_FILE, "connect.log", *FILES):
        (directory / name).unlink(missing_ok=True)
    if not any(directory.iterdir()):
        directory.rmdir()


def kill(directory: Path, number: int) -> None:
    """Kill a node at once, as `kill -9` does."""
    if not DevNodes(directory).kill(number):
        raise _not_running(number)


def restart(directory: Path, number: int) -> None:
    """Restart a node. If it runs, it is stopped gracefully first."""
    cluster = DevNodes(directory)
    node = cluster.state.node(number)
    send_signal(node.process, signal.SIGCONT)
    if send_signal(node.process, signal.SIGTERM):
        eprint(f"Waiting until n{number} has stopped.")
        deadline_s = time.monotonic() + 20.0
        while node.alive and time.monotonic() < deadline_s:
            time.sleep(POLL_S)
        cluster.kill(number)
    cluster.start(number)
    eprint(_what_it_waits_for(cluster.state, number, directory))
    cluster.wait_ready(only=number)


def _what_it_waits_for(state: DevState, number: int, directory: Path) -> str:
    stopped = [node.number for node in state.nodes if not node.alive]
    if len(stopped) * 2 < len(state.nodes):
        return f"Waiting until n{number} is ready."
    names = ", ".join(f"n{each}" for each in stopped)
    verb = "does" if len(stopped) == 1 else "do"
    return (
        f"n{number} waits for a majority of the {len(state.nodes)} nodes, but {names} {verb} not run. "
        f"Start another one: ottla dev restart {stopped[0]} --data {directory}"
    )


def signal_node(directory: Path, number: int, what: signal.Signals) -> None:
    """Send a signal to a node's process. Raises OttlaError if it does not run."""
    node = require_state(directory).node(number)
    if not send_signal(node.process, what):
        raise _not_running(number)


def _not_running(number: int) -> OttlaError:
    return OttlaError(
        f"n{number} is not running.", code="OTTLA-DEV-NOT-RUNNING", hint=f"Start it: ottla dev restart {number}"
    )
