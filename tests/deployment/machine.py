"""Stand-ins for the machines of docs/guides/service.md, and for their ``systemctl`` and ``pip``."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

from .isolation import (
    CLONE,
    CODE,
    PATH,
    connect,
    in_network,
    in_root,
    make_root,
    read_only,
    shell,
    spawn,
    terminate,
    write_script,
)

SELF = f"PYTHONPATH={CLONE}:{os.environ.get('PYTHONPATH', '')} exec {sys.executable} -m tests.deployment.machine"
CREDENTIALS, PID = Path("/run/credentials/ottla.service"), Path("/tmp/ottla.pid")


def run_on(name: str, script: str) -> int:
    state = Path(os.environ["STATE"])
    if not (root := state / name).exists():
        make_root(root)
        connect(name)
        write_script(root / "local/sudo", 'exec "$@"')
        write_script(
            root / "local/scp", "for to; do :; done; while [ $# -gt 1 ]; do cp -p $1 /state/${to%:}/home; shift; done"
        )
        for program in ("systemctl", "python3"):
            write_script(root / "local" / program, f'{SELF} {program} "$@"')
        if sys.base_prefix == "/usr/local":  # the mount below would hide Python
            shutil.copy(Path(sys.executable).resolve(), root / "local")
    mounts = [*read_only(*CODE), (root / "local", "/usr/local/bin", "rw"), (state, "/state", "rw")]
    command = ["/usr/bin/env", "-i", "-C", "/home", f"PATH={PATH}", f"NAME={name}", "bash", "-exc", script]
    return subprocess.call(in_network(name, in_root(root, command, mounts)))


def install(prefix: str) -> None:
    """Copy the Ottla of the tests. As with pip, the script names the interpreter of its own environment."""
    import ottla.common

    packages = next(Path(prefix).glob("lib/*/site-packages"))
    (packages / "ottla").mkdir(exist_ok=True)
    sources = [marker.parent for marker in Path(ottla.common.__file__).parents[1].glob("*/py.typed")]
    # pip unlinks old files. Overwriting an extension in place would crash the node that has mapped it.
    subprocess.run(["cp", "-rLp", "--remove-destination", *sources, packages / "ottla"], check=True)
    (packages / "ottla/broker/server/installation.py").touch()  # the other modules keep their valid bytecode
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    Path(prefix, "bin/ottla").write_text(f"#!{prefix}/bin/python\nfrom ottla.cli.main import main\nmain()\n")
    Path(prefix, "bin/ottla").chmod(0o755)


def start_unit() -> None:
    """Follow systemd.exec(5): a credential's file may be missing only if SetCredential gives a default."""
    lines = re.findall(r"(?m)^(\w+)=(.*)", Path("/etc/systemd/system/ottla.service").read_text())
    unit = dict(lines)
    credentials = dict(value.replace("\\n", "\n").split(":") for key, value in lines if key == "SetCredential")
    for name, path in (value.split(":") for key, value in lines if key == "LoadCredential"):
        if name not in credentials or Path(path).exists():
            credentials[name] = Path(path).read_text()
    shutil.rmtree(CREDENTIALS, ignore_errors=True)
    shell(f"install -d -m 700 -o {unit['User']} {CREDENTIALS} /var/lib/{unit['StateDirectory']}")
    for name, text in credentials.items():
        (CREDENTIALS / name).touch(0o400)
        (CREDENTIALS / name).write_text(text)
        shutil.chown(CREDENTIALS / name, unit["User"])
    command = shlex.split(unit["ExecStart"].replace("${CREDENTIALS_DIRECTORY}", str(CREDENTIALS)))
    as_user = ["setpriv", "--reuid", unit["User"], "--regid", "65534", "--clear-groups", "env", "-i", "-C", "/"]
    PID.write_text(str(spawn([*as_user, *command], Path(f"/state/{os.environ['NAME']}.log"))))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["on", name, script]:
            sys.exit(run_on(name, script))
        case ["python3", "-m", "venv", prefix]:
            venv.create(prefix, symlinks=True)
            write_script(Path(prefix, "bin/pip"), f'{SELF} pip {prefix} "$@"')
        case ["pip", prefix, "install", _]:
            install(prefix)
        case ["systemctl", "enable", "--now", "ottla"] | ["systemctl", "start", "ottla"]:
            start_unit()
        case ["systemctl", "stop" | "restart" as verb, "ottla"]:
            terminate(int(PID.read_text()))
            if verb == "restart":
                start_unit()
        case _:
            sys.exit(f"unknown command: {sys.argv}")
