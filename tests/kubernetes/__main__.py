"""Starts a Kubernetes without containers, and runs steps of the guides in it, or a shell in which to try them.

It needs root. Everything runs in new network, mount and PID namespaces, so it reaches no other cluster and leaves no
process behind.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import threading
import traceback
from pathlib import Path

from tests.upgrade.releases import Release, older_libraries

from .container import PATH
from .control_plane import MISSING, PREFIX, PROGRAMS, ROOT, ControlPlane
from .kubelet import Kubelet
from .network import Network
from .procedures import NEED_HELM, NEW_IMAGE, OLD_COMMIT, OLD_IMAGE, STEPS, Procedures

ISOLATED = ("setpriv", "--pdeathsig=KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child")
WELCOME = f"""Kubernetes runs until this shell ends. Follow docs/guides/kubernetes.md from "Install" on.
$IMAGE and $NEW_IMAGE are this source. To try an upgrade, begin with IMAGE={OLD_IMAGE}.
This shell is inside the cluster's network; `$OUTSIDE bash` starts one outside."""


def fail(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def needs_old_image(steps: list[str]) -> bool:
    return not steps or bool({"all", "upgrade", "manifest"} & {*steps})


def run_isolated(directory: Path, steps: list[str]) -> int:
    threading.excepthook = fail
    os.umask(0o022)
    images = {NEW_IMAGE: os.environ.get("PYTHONPATH", "")}
    if needs_old_image(steps):
        images[OLD_IMAGE] = str(Release(OLD_COMMIT, directory / "released").path)
    home = directory / "home"
    home.mkdir(parents=True)
    (home / "charts").symlink_to(ROOT / "charts")
    os.chdir(home)
    for name in os.environ.keys() - {"PYTHONPATH", "TERM", "LANG"}:  # proxies, logins, and the settings of Helm
        del os.environ[name]
    os.environ.update(HOME=str(home), PATH=f"{PROGRAMS}:{PATH}", IMAGE=NEW_IMAGE, NEW_IMAGE=NEW_IMAGE)
    network = Network(directory)
    api = ControlPlane(directory / "control-plane")
    os.environ.update(KUBECONFIG=str(api.kubeconfig), OUTSIDE=" ".join(network.outside.enter))
    kubelet = Kubelet(api, network, images, directory)
    if not steps:
        print(WELCOME)
        return subprocess.call(["bash", "--norc"])
    try:
        Procedures(api, kubelet, network).run(steps)
    except Exception:
        subprocess.call(["bash", "-c", "kubectl get pods; kubectl events | tail; tail -n 5 ../pods/*/*.log"])
        raise
    return 0


def main() -> int:
    choices = ("all", "install", "manifest", *STEPS)
    parser = argparse.ArgumentParser(prog="python -m tests.kubernetes", description=__doc__)
    parser.add_argument("steps", nargs="*", help=f"{', '.join(choices)}. Default: a shell")
    parser.add_argument("--directory", type=Path, help="keep logs and volumes in this new directory")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := {*options.steps} - {*choices}:
        parser.error(f"unknown steps: {', '.join(unknown)}")
    if "manifest" in options.steps and (others := NEED_HELM & {*options.steps}):
        parser.error(f"manifest installs without Helm, which these steps need: {', '.join(others)}")
    if not PREFIX:
        parser.error(MISSING)
    if options.isolated and os.getpid() == 1:
        return run_isolated(options.directory.absolute(), [*STEPS] if "all" in options.steps else options.steps)
    if needs_old_image(options.steps):
        older_libraries(OLD_COMMIT)  # while the package index can be reached
    with tempfile.TemporaryDirectory() as temporary:
        arguments = ["--isolated", f"--directory={options.directory or temporary}", *options.steps]
        return subprocess.call([*ISOLATED, sys.executable, "-u", "-m", __package__, *arguments])


if __name__ == "__main__":
    sys.exit(main())
