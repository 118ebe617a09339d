"""Root directories, networks and processes for the stand-ins of containers and machines.

A root is a directory into which this machine's /usr and Python are mounted read-only. Mounts exist only in the mount
namespace of one command, and networks only in the namespaces of ``host.Host``.
"""

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from tests.helpers.polling import wait_until

CLONE = Path(__file__).resolve().parents[2]
PYTHON = {sys.base_prefix, os.path.realpath(sys.base_prefix)}
"""The installation of Python, which a version manager may name through a symbolic link."""
CODE = [
    sys.prefix,
    *map(str, (CLONE / "tests", CLONE / ".editable", *(path.parent for path in CLONE.glob("*/py.typed")))),
]
"""What a root needs to run Ottla. In a mount of the whole clone, only its owner could enter .tox."""
PATH = "/local:/usr/sbin:/usr/bin:/sbin:/bin"
SUBNET = "10.88.0"
WAIT_S = 180
Mount = tuple[str | Path, str, str]
"""Source, target, and ``ro`` or ``rw``."""


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def write_script(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh -e\n{text}\n")
    path.chmod(0o755)


def read_only(*paths: str | Path) -> list[Mount]:
    return [(path, str(path), "ro") for path in paths if os.path.isabs(path) and os.path.exists(path)]


def make_root(root: Path) -> None:
    for name in ("etc/systemd/system", "tmp", "proc", "opt", "local", "home"):
        (root / name).mkdir(parents=True)
    (root / "tmp").chmod(0o1777)
    (root / "etc/passwd").write_text("root:x:0:0::/home:/bin/sh\n")
    (root / "etc/group").write_text("root:x:0:\n")
    (root / "local/python").symlink_to(Path(sys.executable).resolve())


def in_root(
    root: Path, command: Sequence[str], mounts: Iterable[Mount] = (), user: str = "0:0", mode: str = "rw"
) -> list[str]:
    """Return the command line that runs a command in this root."""
    system = read_only("/usr", "/bin", "/sbin", "/lib", "/lib64", "/dev", "/etc/alternatives", "/etc/ld.so.cache")
    system += read_only("/etc/hosts", "/etc/ssl/certs", *PYTHON)
    steps = [["mount", "--bind", root, root], ["mount", "-t", "proc", "proc", root / "proc"]]
    # Parents first, as Docker does: a tmpfs on /tmp must not hide a Python below it.
    for source, target, access in sorted((*system, *mounts), key=lambda mount: len(Path(mount[1]).parts)):
        place = root / target.lstrip("/")
        if os.path.isdir(source):
            steps.append(["mkdir", "-p", place])
        elif not place.exists():
            place.parent.mkdir(parents=True, exist_ok=True)
            place.touch()
        steps.append(["mount", "--bind", "-o", access, source, place])
    steps += [["mount", "-o", f"remount,bind,{mode}", root], ["exec", "chroot", f"--userspec={user}", root, *command]]
    return ["unshare", "--mount", "sh", "-ec", "\n".join(shlex.join(map(str, step)) for step in steps)]


def connect(name: str) -> str:
    """Give a name a new network namespace on the bridge, and a new address, which is returned."""
    hosts = Path("/etc/hosts")
    assert hosts.samefile(Path(os.environ["STATE"], "hosts")), "only for the namespaces of a Host"
    number = len(hosts.read_text().splitlines()) + 1
    hosts.write_text(hosts.read_text().replace(f" {name}\n", " gone\n") + f"{SUBNET}.{number} {name}\n")
    shell(f"""
        test ! -e /run/netns/{name} || ip netns delete {name}
        ip netns add {name}
        ip link add name veth{number} type veth peer name eth0 netns {name}
        ip link set veth{number} master bridge0 up
        ip -n {name} address add {SUBNET}.{number}/24 dev eth0
        ip -n {name} link set eth0 up
        ip -n {name} link set lo up
    """)
    return f"{SUBNET}.{number}"


def in_network(name: str, command: Sequence[str]) -> list[str]:
    return ["nsenter", f"--net=/run/netns/{name}", *command]


def spawn(command: Sequence[str], log: Path) -> int:
    with log.open("ab") as file:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file).pid


def is_running(pid: int) -> bool:
    with suppress(FileNotFoundError, ProcessLookupError):
        return "zombie" not in Path(f"/proc/{pid}/status").read_text()
    return False


def terminate(pid: int, name: str = "SIGTERM") -> None:
    if is_running(pid):
        os.kill(pid, signal.Signals[name])
        wait_until(lambda: not is_running(pid), f"the end of process {pid}", interval_s=0.1, timeout_s=WAIT_S)
