"""Stands in for the kubelets of six machines in three zones, and for the provisioners of volumes and load balancers."""

import asyncio
import json
import ssl
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE
from urllib.error import HTTPError

from aiohttp import web

from .control_plane import CORE, NAMESPACE, ControlPlane
from .network import Network, load_balancer_of
from .pod import Pod

MACHINES = {f"machine-{zone}{number}": f"zone-{zone}" for zone in "abc" for number in (1, 2)}
PORT = 10250
STDIN, STDOUT, STDERR, STATUS = (bytes([channel]) for channel in range(4))


class Kubelet:
    """Runs the pods that the scheduler has placed. ``images`` has the PYTHONPATH of each image."""

    def __init__(self, api: ControlPlane, network: Network, images: Mapping[str, str], directory: Path) -> None:
        self._api, self._network, self._images, self._directory = api, network, images, directory
        self.pods: dict[str, Pod] = {}
        self.history: list[Pod] = []
        self.overlaps: list[str] = []  # pods that were stopped while another one was stopping or starting
        for name, zone in MACHINES.items():
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
            status = {
                "capacity": {"cpu": "8", "memory": "32Gi", "pods": "110"},
                "conditions": [{"type": "Ready", "status": "True"}],
                "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": PORT}},
            }
            api.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
        for work in (self._reconcile, self._serve):
            threading.Thread(target=work, daemon=True).start()

    def _reconcile(self) -> None:
        while True:
            self._sync_pods()
            self._sync_services()
            time.sleep(0.5)

    def _sync_pods(self) -> None:
        listed = self._api.items("pods")
        for name, pod in [*self.pods.items()]:
            metadata = listed.get(name, {}).get("metadata", {})
            is_gone = metadata.get("uid") != pod.uid
            if (is_gone or "deletionTimestamp" in metadata) and not pod.deleted.is_set():
                self._stop(pod)
            if is_gone:
                del self.pods[name]
        for name, item in listed.items():
            if "nodeName" not in item["spec"]:
                self._provision_volumes()
            elif name not in self.pods:
                pod = Pod(self._api, item, self._images, self._network.sandbox(), self._directory / "pods")
                self.pods[name] = pod
                self.history.append(pod)
                threading.Thread(target=pod.run, daemon=True).start()

    def _stop(self, pod: Pod) -> None:
        for other in self.pods.values():
            if other is not pod and (other.deleted.is_set() or not other.was_ready):
                self.overlaps.append(f"{pod.name} was stopped while {other.name} was not ready")
        pod.deleted.set()

    def _provision_volumes(self) -> None:
        for name, claim in self._api.items("persistentvolumeclaims").items():
            uid = claim["metadata"]["uid"]
            path = self._directory / "volumes" / uid
            if not path.exists():
                (path / "lost+found").mkdir(0o700, parents=True)
                spec = {
                    "capacity": claim["spec"]["resources"]["requests"],
                    "accessModes": claim["spec"]["accessModes"],
                    "storageClassName": claim["spec"].get("storageClassName"),
                    "claimRef": {"namespace": NAMESPACE, "name": name, "uid": uid},
                    "hostPath": {"path": str(path)},
                }
                self._api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": spec})

    def _sync_services(self) -> None:
        services = self._api.items("services")
        self._network.publish(services, self._api.items("endpointslices", "/apis/discovery.k8s.io/v1"))
        for name, service in services.items():
            if service["spec"]["type"] == "LoadBalancer" and not service["status"]["loadBalancer"]:
                status = {"loadBalancer": {"ingress": [{"ip": load_balancer_of(service)}]}}
                with suppress(HTTPError):  # it was deleted meanwhile
                    self._api.call("PATCH", f"{CORE}/services/{name}/status", {"status": status})

    def _serve(self) -> None:
        app = web.Application()
        app.router.add_get("/exec/{namespace}/{pod}/{container}", self._exec)
        app.router.add_get("/containerLogs/{namespace}/{pod}/{container}", self._logs)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self._api.certificate, self._api.key)
        web.run_app(app, host="127.0.0.1", port=PORT, ssl_context=tls, handle_signals=False, print=None)

    async def _logs(self, request: web.Request) -> web.StreamResponse:
        pod = self.pods[request.match_info["pod"]]
        return web.FileResponse(pod.directory / f"{request.match_info['container']}.log")

    async def _exec(self, request: web.Request) -> web.StreamResponse:
        """Serve `kubectl exec`, without a terminal. The first byte of each message is its channel."""
        container = self.pods[request.match_info["pod"]].container
        if container is None:
            raise web.HTTPNotFound(text="container not found")
        socket = web.WebSocketResponse(protocols=["v5.channel.k8s.io"])
        await socket.prepare(request)
        command = [*container.enter, *request.query.getall("command")]
        stdin = PIPE if "input" in request.query else DEVNULL
        process = await asyncio.create_subprocess_exec(
            *command, env=container.environment, stdin=stdin, stdout=PIPE, stderr=PIPE
        )

        async def receive() -> None:
            async for message in socket:
                if message.data[:1] == STDIN:
                    process.stdin.write(message.data[1:])
                elif message.data == b"\xff" + STDIN:
                    process.stdin.close()

        async def send(channel: bytes, output: asyncio.StreamReader) -> None:
            while chunk := await output.read(16384):
                await socket.send_bytes(channel + chunk)

        receiving = asyncio.create_task(receive())
        code, *_ = await asyncio.gather(process.wait(), send(STDOUT, process.stdout), send(STDERR, process.stderr))
        causes = [{"reason": "ExitCode", "message": str(code % 256)}]
        failure = {"status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": causes}}
        await socket.send_bytes(STATUS + json.dumps(failure if code else {"status": "Success"}).encode())
        receiving.cancel()
        await asyncio.wait([receiving])
        await socket.close()
        return socket
