"""The life of one pod: volumes, init containers, probes, restarts, and the graceful stop."""

import base64
import os
import threading
import time
import urllib.request
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

from .container import Container
from .control_plane import CORE, ControlPlane
from .network import Sandbox

RESTART_S = 3.0


class Probe:
    """An HTTP probe. While it does not pass, it runs at each call, so the next pod stops as early as it ever could."""

    def __init__(self, container: Any, kind: str, address: str, *, passes: bool) -> None:
        self._spec, self._passes, self._failures, self._due_s = container[kind], passes, 0, 0.0
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        request = self._spec["httpGet"]
        self._url = f"http://{address}:{ports[request['port']]}{request['path']}"

    def passes(self) -> bool:
        if not self._passes or time.monotonic() >= self._due_s:
            self._due_s = time.monotonic() + self._spec["periodSeconds"]
            try:
                urllib.request.urlopen(self._url, timeout=self._spec["timeoutSeconds"]).close()
                self._passes, self._failures = True, 0
            except OSError:
                self._failures += 1
                self._passes &= self._failures < self._spec["failureThreshold"]
        return self._passes


class Pod:
    """A pod with one container, besides its init containers."""

    def __init__(
        self, api: ControlPlane, pod: Any, images: Mapping[str, str], sandbox: Sandbox, directory: Path
    ) -> None:
        self._api, self._pod, self._images, self._sandbox = api, pod, images, sandbox
        self.name, self.uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        self.directory = directory / f"{self.name}-{sandbox.address}"
        self.directory.mkdir(parents=True)
        (self._spec,) = pod["spec"]["containers"]
        self._status: object = None
        self.container: Container | None = None
        self.deleted = threading.Event()
        self.was_ready = False
        self.restarts = 0

    def run(self) -> None:
        """Run the pod until it is deleted."""
        while not self.deleted.is_set():
            self._run_containers()
            self.restarts += not self.deleted.wait(RESTART_S)
        self._sandbox.close()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
        with suppress(HTTPError):  # it was deleted by force
            self._api.call("DELETE", f"{CORE}/pods/{self.name}", options)

    def _run_containers(self) -> None:
        if (image := self._images.get(self._spec["image"])) is None:
            return self._report(waiting="ErrImagePull")
        try:
            volumes = {volume["name"]: self._volume(volume) for volume in self._pod["spec"]["volumes"]}
        except HTTPError:  # a Secret is missing
            return self._report(waiting="ContainerCreating")
        for spec in self._pod["spec"].get("initContainers", ()):
            if Container(self._pod, spec, image, volumes, self._sandbox, self.directory).process.wait():
                return self._report(waiting="Init:Error")
        self.container = Container(self._pod, self._spec, image, volumes, self._sandbox, self.directory)
        liveness = Probe(self._spec, "livenessProbe", self._sandbox.address, passes=True)
        readiness = Probe(self._spec, "readinessProbe", self._sandbox.address, passes=False)
        while not self.deleted.wait(0.5) and self.container.process.poll() is None and liveness.passes():
            self._report(ready=readiness.passes())
        self.container.stop(self._pod["spec"]["terminationGracePeriodSeconds"])
        return self._report(waiting="CrashLoopBackOff")

    def _volume(self, volume: Any) -> Path:
        path, group = self.directory / volume["name"], self._pod["spec"]["securityContext"]["fsGroup"]
        if claim := volume.get("persistentVolumeClaim"):
            name = self._api.items("persistentvolumeclaims")[claim["claimName"]]["spec"]["volumeName"]
            path = Path(self._api.call("GET", f"/api/v1/persistentvolumes/{name}")["spec"]["hostPath"]["path"])
        path.mkdir(exist_ok=True)
        os.chown(path, 0, group)
        path.chmod(0o2775)
        if source := volume.get("secret") or volume.get("projected"):
            for part in source.get("sources", [volume]):
                for name, content in self._files(part).items():
                    (path / name).write_bytes(content)
                    (path / name).chmod(source["defaultMode"] | 0o440)  # as fsGroup does
        return path

    def _files(self, source: Any) -> dict[str, bytes]:
        match source:
            case {"secret": {"secretName": name}}:
                files = self._api.call("GET", f"{CORE}/secrets/{name}")["data"]
                return {key: base64.b64decode(text) for key, text in files.items()}
            case {"configMap": {"name": name}}:
                files = self._api.call("GET", f"{CORE}/configmaps/{name}")["data"]
                return {key: text.encode() for key, text in files.items()}
            case {"serviceAccountToken": {"path": name}}:
                account = f"{CORE}/serviceaccounts/{self._pod['spec']['serviceAccountName']}"
                return {name: self._api.call("POST", f"{account}/token", {})["status"]["token"].encode()}
        return {}

    def _report(self, *, ready: bool = False, waiting: str = "") -> None:
        if self._status == (ready, waiting):
            return
        self._status = (ready, waiting)
        self.was_ready |= ready
        state = {"waiting": {"reason": waiting}} if waiting else {"running": {}}
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        container = {"name": self._spec["name"], "ready": ready, "restartCount": self.restarts, "state": state}
        status = {
            "phase": "Running" if self.container else "Pending",
            "podIP": self._sandbox.address,
            "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}],
            "containerStatuses": [container],
        }
        with suppress(HTTPError):  # it was deleted by force
            self._api.call(
                "PATCH", f"{CORE}/pods/{self.name}/status", {"metadata": {"uid": self.uid}, "status": status}
            )
