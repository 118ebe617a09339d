"""Runs etcd, the API server, the controller manager and the scheduler. They end with the caller's PID namespace."""

import json
import os
import secrets
import ssl
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

from tests.helpers.polling import wait_until

from .network import GATEWAY, SERVICES, run

ROOT = Path(__file__).parents[2]
PREFIX = os.environ.get("TESTS_KUBERNETES") or os.environ.get("OTTLA_KUBERNETES")
PROGRAMS = Path(PREFIX or "").absolute() / "bin"
MISSING = "Kubernetes is not installed: OTTLA_KUBERNETES is the prefix of its control plane, etcd, kubectl and helm"
API_PORT = 6443
WAIT_S = 300
NAMESPACE = "shop"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = (
    "statefulset,disruption,endpointslice,garbagecollector,serviceaccount,root-ca-cert-publisher,"
    "persistentvolume-binder,pvc-protection"
)


class ControlPlane:
    """A started control plane, with a namespace that enforces the Pod Security Standard "restricted"."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(mode=0o700)
        self._directory, self._token = directory, secrets.token_hex()
        self._processes: list[subprocess.Popen[bytes]] = []
        self.kubeconfig, self.certificate, self.key = (directory / name for name in ("kubeconfig", "cert", "key"))
        self._write_credentials()
        self._tls = ssl.create_default_context(cafile=self.certificate)
        self._start("etcd", "--data-dir=etcd --unsafe-no-fsync")
        self._start(
            "kube-apiserver",
            f"--etcd-servers=http://127.0.0.1:2379 --bind-address={GATEWAY} --advertise-address={GATEWAY} "
            f"--secure-port={API_PORT} --service-cluster-ip-range={SERVICES} --tls-cert-file=cert "
            "--tls-private-key-file=key --token-auth-file=tokens --authorization-mode=RBAC "
            "--service-account-key-file=key --service-account-signing-key-file=key "
            "--service-account-issuer=https://kubernetes.default.svc --disable-admission-plugins=TaintNodesByCondition "
            # The WebSocket of `kubectl exec` then reaches the kubelet as it is, and not as SPDY.
            "--feature-gates=TranslateStreamCloseWebsocketRequests=false",
        )
        wait_until(self._is_ready, "the API server is ready", interval_s=0.5, timeout_s=WAIT_S)
        common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
        self._start("kube-scheduler", common)
        self._start(
            "kube-controller-manager",
            f"{common} --controllers={CONTROLLERS} --root-ca-file=cert --pvclaimbinder-sync-period=1s "
            "--flex-volume-plugin-dir=plugins",
        )
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})

    def _write_credentials(self) -> None:
        request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:{GATEWAY}"
        run(*request.split(), "-keyout", self.key, "-out", self.certificate)
        (self._directory / "tokens").write_text(f"{self._token},test,test,system:masters\n")
        cluster = {"server": f"https://{GATEWAY}:{API_PORT}", "certificate-authority": str(self.certificate)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))

    def _start(self, program: str, options: str) -> None:
        with (self._directory / f"{program}.log").open("wb") as log:
            command = [PROGRAMS / program, *options.split()]
            self._processes.append(subprocess.Popen(command, cwd=self._directory, stdout=log, stderr=log))

    def _is_ready(self) -> bool:
        assert all(process.poll() is None for process in self._processes), f"see the logs in {self._directory}"
        try:
            return self.call("GET", "/readyz") == b"ok"
        except OSError:
            return False

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Send a request to the API server. Raises HTTPError."""
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        content = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"https://{GATEWAY}:{API_PORT}{path}", content, headers, method=method)
        with urllib.request.urlopen(request, context=self._tls, timeout=60) as response:
            return json.load(response) if response.headers.get_content_subtype() == "json" else response.read()

    def items(self, resource: str, group: str = "/api/v1") -> dict[str, Any]:
        """Return the objects of one kind in the namespace, by name."""
        listed = self.call("GET", f"{group}/namespaces/{NAMESPACE}/{resource}")
        return {item["metadata"]["name"]: item for item in listed["items"]}
