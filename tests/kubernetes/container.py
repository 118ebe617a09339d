"""Stands in for a container runtime. An image is this Python environment, with the PYTHONPATH of one release."""

import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.deployment.isolation import CODE, PYTHON

from .control_plane import API_PORT
from .network import GATEWAY, Sandbox

PATH = f"{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin"
SYSTEM = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/dev", *PYTHON, *CODE)
SYSTEM_FILES = ("/etc/hosts", "/etc/resolv.conf", "/etc/nsswitch.conf", "/etc/ld.so.cache")


def expand(word: str, variables: Mapping[str, str]) -> str:
    """Replace ``$(NAME)`` and ``$$`` as Kubernetes does."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda match: variables.get(match[1], match[0]) if match[1] else "$", word)


def variables_of(pod: Any, spec: Any) -> dict[str, str]:
    variables = {
        "PATH": PATH,
        "HOME": "/",
        "KUBERNETES_SERVICE_HOST": GATEWAY,
        "KUBERNETES_SERVICE_PORT": str(API_PORT),
    }
    for variable in spec.get("env", ()):
        if "valueFrom" in variable:
            section, field = variable["valueFrom"]["fieldRef"]["fieldPath"].split(".")
            variables[variable["name"]] = pod[section][field]
        else:
            variables[variable["name"]] = expand(variable.get("value", ""), variables)
    return variables


class Container:
    """A started command: PID 1, with the pod's user, a read-only root, and its volumes at their paths."""

    def __init__(
        self, pod: Any, spec: Any, image: str, volumes: Mapping[str, Path], sandbox: Sandbox, directory: Path
    ) -> None:
        self.environment = variables_of(pod, spec) | {"PYTHONPATH": image}
        root = directory / f"{spec['name']}.root"
        user = "setpriv --reuid={runAsUser} --regid={runAsGroup} --groups={fsGroup} --no-new-privs --bounding-set=-all"
        as_user = user.format(**pod["spec"]["securityContext"]).split()
        mounts = {
            path: (Path(path), "ro") for path in (*SYSTEM, *SYSTEM_FILES, *image.split(":")) if os.path.exists(path)
        }
        for mount in spec["volumeMounts"]:
            mounts[mount["mountPath"]] = (volumes[mount["name"]], "ro" if mount.get("readOnly") else "rw")
        steps = [["mkdir", "-p", root / "etc", root / "proc"], ["mount", "--bind", root, root]]
        for path, (source, mode) in sorted(mounts.items()):
            steps.append(["mkdir", "-p", f"{root}{path}"] if source.is_dir() else ["touch", f"{root}{path}"])
            steps.append(["mount", "--bind", "-o", mode, source, f"{root}{path}"])
        steps += [
            ["mount", "-t", "proc", "proc", root / "proc"],
            ["mount", "-o", "remount,bind,ro", root],
            ["hostname", pod["metadata"]["name"]],
            ["exec", "chroot", root, *as_user, *(expand(word, self.environment) for word in spec["command"])],
        ]
        # /proc is still the kubelet's, so it has the id under which the kubelet sees this process.
        script = 'read pid rest < /proc/self/stat; echo "$pid"; exec >&2\n'
        script += "\n".join(shlex.join(map(str, step)) for step in steps)
        command = [*sandbox.enter, "unshare", "--mount", "--uts", "--pid", "--kill-child", "sh", "-ec", script]
        with (directory / f"{spec['name']}.log").open("ab") as log:
            self.process = subprocess.Popen(
                command, env=self.environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log
            )
        with self.process.stdout as output:
            self._pid = int(output.readline())
        namespaces = ["--net", "--mount", "--uts", "--pid", "--root", "--wd"]
        self.enter = ["nsenter", f"--target={self._pid}", *namespaces, *as_user]

    def stop(self, grace_s: float) -> None:
        """Send SIGTERM, and SIGKILL after the grace period."""
        with suppress(ProcessLookupError, subprocess.TimeoutExpired):
            if self.process.poll() is None:
                os.kill(self._pid, signal.SIGTERM)
                self.process.wait(grace_s)
        self.process.kill()
        self.process.wait()
