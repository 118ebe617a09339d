"""Runs the commands of the two guides under load, and checks what each procedure promises."""

import json
import os
import re
import subprocess
import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from ottla.client.version import VERSION
from tests.helpers.polling import wait_until

from .control_plane import NAMESPACE, ROOT, WAIT_S, ControlPlane
from .kubelet import MACHINES, Kubelet
from .load import Load
from .network import Network

OLD_VERSION, OLD_COMMIT = "0.5.0", "a386b790"
OLD_IMAGE, NEW_IMAGE = f"ottla:{OLD_VERSION}", f"ottla:{VERSION}"
STEPS = ("secure", "upgrade", "evict", "volumes", "scale", "secret", "outside", "monitor", "recover", "reinstall")
NEED_LOGINS = {"secret", "outside", "monitor"}
NEED_HELM = {"all", "install", "upgrade", "volumes", "scale", "secret", "outside", "reinstall"}
COPY_BYTES_PER_S = 500_000
GUIDE = {
    section.partition("\n")[0]: re.findall(r"```sh\b[^\n]*\n(.*?)```", section, re.DOTALL)
    for page in ("kubernetes.md", "kubernetes-operations.md")
    for section in (ROOT / "docs/guides" / page).read_text().split("\n## ")
}
"""The blocks of commands below each heading."""


class Procedures:
    """One cluster, with a method for each of STEPS."""

    def __init__(self, api: ControlPlane, kubelet: Kubelet, network: Network) -> None:
        self._api, self._kubelet, self._network = api, kubelet, network
        self._functions = ""
        self._is_open = False  # the cluster to upgrade begins open, so that the guide can secure it

    def run(self, steps: Collection[str]) -> None:
        """Install the cluster, and run these steps. With ``manifest``, it is installed without Helm."""
        chosen = {*steps, "secure"} if NEED_LOGINS & {*steps} else steps
        os.environ["IMAGE"] = OLD_IMAGE if "upgrade" in steps else NEW_IMAGE
        self._is_open = "upgrade" in steps
        for step in ("manifest" if "manifest" in steps else "install", *(step for step in STEPS if step in chosen)):
            getattr(self, step)()
            self._sh("ottla health -w --exit-when-healthy --timeout 5m")
            assert self._is_open or self._sh("curl -s -o /dev/null -w '%{http_code}' ottla:7080/v1/topics") == "403"
            assert not self._kubelet.overlaps, self._kubelet.overlaps
            assert not [pod.directory for pod in self._kubelet.history if pod.restarts and pod.container]
            print(f"PASSED {step}: {self._load.verify()} acknowledged records")
        self._load.stop()

    def _sh(self, *blocks: str, stdin: str = "", enter: Sequence[str] = ()) -> str:
        """Run commands and return their output. Shell functions stay defined, but not on another machine."""
        script = "".join(blocks)
        print(time.strftime("%X"), "$", script.strip())
        # -e ignores the failures in a list with &&.
        strict = script.replace("|| break", "|| exit").replace(" &&\n", " || exit\n")
        command = [*enter, "bash", "-e", "-o", "pipefail", "-c", strict if enter else self._functions + strict]
        done = subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, timeout=900)
        assert done.returncode == 0, f"{script}\n{done.stdout[-4000:]}"
        self._functions += "".join(re.findall(r"^\w+\(\) \{.*?\}\n", script, re.MULTILINE | re.DOTALL))
        return done.stdout

    def _nodes(self) -> list[Any]:
        return [node for node in json.loads(self._sh("ottla node ls -o json")) if not node.get("replaced_by")]

    def _machines(self) -> set[str]:
        return {pod["spec"]["nodeName"] for pod in self._api.items("pods").values()}

    def _assert_version(self, version: str) -> None:
        assert [node["version"] for node in self._nodes()] == [version] * 3

    def _begin_load(self) -> None:
        functions, commands = GUIDE["Run commands"]
        without_login = GUIDE["Secure an open cluster"][0].splitlines(keepends=True)[0] if self._is_open else ""
        assert self._sh(functions, without_login, commands).endswith("hello\n")
        self._sh(re.sub(r"\d+", str(COPY_BYTES_PER_S), *GUIDE["Limit the copying"]))
        if not self._is_open:
            self._sh(*GUIDE["Add users"])
        self._load = Load(is_secured=not self._is_open)

    def install(self) -> None:
        secret, install = GUIDE["Install"]
        if self._is_open:
            self._sh(secret, install.replace("\nEND", "\nsettings: {insecure: true}\nEND"))
        else:
            self._sh(secret)
            self._refuse_anonymous_clients_during(install)
        self._begin_load()
        assert {node["rack"] for node in self._nodes()} == {*MACHINES.values()}

    def _refuse_anonymous_clients_during(self, script: str) -> None:
        statuses: set[str] = set()
        urls = " ".join(
            f"-o /dev/null {scheme}://ottla-{number}.ottla-nodes:7080{path}"
            for number in range(3)
            for scheme in ("http", "https")
            for path in ("/metrics", "/v1/topics")
        )
        command = ["curl", "-sk", "-m", "2", "-w", "%{http_code} ", *urls.split()]
        with ThreadPoolExecutor() as pool:
            running = pool.submit(self._sh, script)

            def has_ended() -> bool:
                is_done = running.done()
                statuses.update(subprocess.run(command, capture_output=True, text=True).stdout.split())
                return is_done

            wait_until(has_ended, "the installation has ended", interval_s=0.2, timeout_s=900)
            running.result()
        assert {"401", "403"} <= statuses <= {"000", "401", "403", "503"}

    def manifest(self) -> None:
        self._sh(GUIDE["Install"][0])
        self._sh(f"export IMAGE={OLD_IMAGE} PYTHONPATH=$PWD/../released\n", *GUIDE["Without Helm"])
        self._begin_load()
        self._assert_version(OLD_VERSION)
        self._sh(*GUIDE["Without Helm"])
        self._assert_version(VERSION)

    def secure(self) -> None:
        if self._is_open:
            trial, enforce = GUIDE["Secure an open cluster"]
            self._sh(trial, GUIDE["Run commands"][0], *GUIDE["Add users"])
            self._load.log_in()
            self._sh(enforce)
        for name in ("ottla", f"ottla.{NAMESPACE}.svc", f"ottla.{NAMESPACE}.svc.cluster.local"):
            request = f"curl -sS --cacert ca.pem -o /dev/null -w '%{{http_code}}' https://{name}:7080/v1/cluster"
            assert self._sh(request) == "401"

    def upgrade(self) -> None:
        upgrade, roll_back, finalize = GUIDE["Upgrade"]
        for commands, version in ((upgrade, VERSION), (roll_back, OLD_VERSION), (upgrade, VERSION)):
            self._sh(commands)
            self._assert_version(version)
            assert "admin-password-file" not in str(self._api.items("pods"))
        self._sh(finalize)
        self._sh("! change --set image=mistyped --timeout 5s")
        wait_until(
            lambda: "ErrImagePull" in str(self._api.items("pods")),
            "the update is stuck",
            interval_s=0.5,
            timeout_s=WAIT_S,
        )
        self._sh(roll_back)
        self._assert_version(VERSION)

    def evict(self) -> None:
        machines = self._machines()
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda machine: self._sh(f"MACHINE={machine}\n", *GUIDE["Drain machines"]), machines))
        self._sh(f"kubectl rollout status statefulset ottla; kubectl uncordon {' '.join(machines)}")
        assert machines.isdisjoint(self._machines())

    def volumes(self) -> None:
        before = {node["node"] for node in self._nodes()}
        self._sh(*GUIDE["Replace a volume"])
        assert before.isdisjoint(node["node"] for node in self._nodes())
        claims = self._api.items("persistentvolumeclaims").values()
        assert [claim["status"]["capacity"]["storage"] for claim in claims] == ["200Gi"] * 3

    def scale(self) -> None:
        before = dict(self._kubelet.pods)
        for _ in range(2):  # the second time, the names of removed nodes are used again
            self._sh(*GUIDE["Scale up"])
            wait_until(
                lambda: sum(bool(node["holds"]) for node in self._nodes()) == 5,
                "all five nodes have replicas",
                interval_s=0.5,
                timeout_s=WAIT_S,
            )
            self._sh(*GUIDE["Scale down"])
            assert len(self._nodes()) == len(json.loads(self._sh("ottla quorum ls -o json"))) == 3
        assert self._kubelet.pods == before, "scaling has restarted pods"

    def secret(self) -> None:
        assert self._accepts("ottla-0", "cluster.key")
        for commands in GUIDE["Change the secret"]:
            self._sh(commands)
            self._load.log_in()
        assert Path("ca.pem").read_text().count("BEGIN CERTIFICATE") == 1
        for pod in self._kubelet.pods:
            assert not self._accepts(pod, "cluster.key")
            assert self._accepts(pod, "new.key")

    def _accepts(self, pod: str, secret: str) -> bool:
        """Return whether the file ``secret`` can set the password of admin."""
        change = "cat > /tmp/key; ottla user passwd admin --password-file /etc/ottla/admin.password"
        command = f"kubectl exec -i {pod} -c ottla -- sh -c '{change} --secret-file /tmp/key' < {secret}"
        return self._sh(f"{command} >&2 || echo refused") == ""

    def outside(self) -> None:
        publish, connect = GUIDE["Connect from outside"]
        self._sh(publish)
        self._load.stop()  # so that kcat reaches the end
        outside = self._network.outside.enter
        assert self._sh(connect, "ottla consume orders", enter=outside).splitlines().count("tea") == 2
        self._load.start()

    def monitor(self) -> None:
        self._sh(GUIDE["Monitor"][0])  # the second block needs the Prometheus Operator
        for pod in self._api.items("pods").values():
            scrape = f"curl -sSf --cacert ca.pem --resolve ottla:7080:{pod['status']['podIP']}"
            scrape += ' -H "Authorization: Bearer $(cat prometheus.token)" https://ottla:7080/metrics'
            assert "ottla_inflight_bytes" in self._sh(scrape)
            assert 'topic="orders"' in self._sh(f"{scrape}/kafka")

    def recover(self) -> None:
        lose, inspect, recover = GUIDE["Recover"]
        identity = json.loads(self._sh("kubectl exec ottla-0 -c ottla -- cat /data/node/identity.json"))
        self._sh(lose)
        self._kubelet.overlaps.clear()
        for pod in ("ottla-1", "ottla-2"):
            self._sh(f"until curl -sf -m 2 {pod}.ottla-nodes:7080/health/live; do sleep 1; done")
        self._sh("kubectl wait --for=condition=Ready=false pod/ottla-0 --timeout=5m")
        advice = re.search(r"--from (\d+)", self._sh("exec 2>&1\n", inspect))
        self._sh(f"NODE={advice[1]}\n", recover, stdin=identity["cluster_id"] + "\n")

    def reinstall(self) -> None:
        self._sh("helm get values ottla -o yaml > values.yaml\n", *GUIDE["Uninstall"])
        wait_until(lambda: not self._kubelet.pods, "all pods have stopped", interval_s=0.5, timeout_s=WAIT_S)
        self._kubelet.overlaps.clear()
        self._sh(GUIDE["Install"][1].splitlines()[-1])
