"""Stands in for the pod network, kube-proxy, the cluster's DNS, load balancers and ExternalDNS.

The caller's own network namespace is the router. Services are NAT rules there, and DNS is a hosts file; both follow the
EndpointSlices of the real controller. A machine outside has a route only to the load balancers, and only their names.
"""

import itertools
import subprocess
from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from pathlib import Path
from typing import Any

GATEWAY, SERVICES, LOAD_BALANCERS, OUTSIDE = "10.244.0.1", "10.96.0.0/24", "198.51.100.0/24", "192.0.2.7"
RULES = """\
table ip services
delete table ip services
table ip services {{
  chain routed {{ type nat hook prerouting priority -100; {rules} }}
  chain own {{ type nat hook output priority -100; {rules} }}
  chain hairpin {{ type nat hook postrouting priority 100; ip saddr 10.244.0.0/16 ct status dnat masquerade; }}
}}
"""


def run(*command: object, stdin: str = "") -> None:
    done = subprocess.run([*map(str, command)], input=stdin, capture_output=True, text=True)
    assert done.returncode == 0, f"{command}: {done.stderr}"


def load_balancer_of(service: Any) -> str:
    return LOAD_BALANCERS.replace("0/24", service["spec"]["clusterIP"].rpartition(".")[2])


class Sandbox:
    """A network namespace with one address. ``enter`` is the prefix of commands that run in it."""

    def __init__(self, address: str, reaches: str = "default") -> None:
        self.address = address
        command = ["unshare", "--net", "--mount", "sh", "-c", "echo; exec sleep infinity"]
        self._pause = subprocess.Popen(command, stdout=subprocess.PIPE)
        with self._pause.stdout as started:
            started.readline()
        pid = self._pause.pid
        self.enter = ["nsenter", f"--target={pid}", "--net", "--mount", "--wd=."]
        router = f"link add veth{pid} up type veth peer name eth0 netns {pid}\nroute add {address} dev veth{pid}"
        own = f"link set lo up\nlink set eth0 up\naddress add {address} peer {GATEWAY} dev eth0"
        run("ip", "-batch", "-", stdin=f"{router} src {GATEWAY}\n")
        run(*self.enter, "ip", "-batch", "-", stdin=f"{own}\nroute add {reaches} via {GATEWAY}\n")

    def close(self) -> None:
        self._pause.kill()
        self._pause.wait()


class Network:
    """Sets up the caller's network and mount namespaces, which must be new."""

    def __init__(self, directory: Path) -> None:
        self._hosts, self._public_hosts = directory / "hosts", directory / "public-hosts"
        self._numbers = itertools.count(1)
        self._published: object = None
        # Packets to a deleted pod get no response, because they are routed to a bridge without ports.
        links = f"link set lo up\nlink add name void up type bridge\naddress add {GATEWAY}/8 dev void\n"
        run("ip", "-batch", "-", stdin=links)
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        self.publish({}, {})
        (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        (directory / "nsswitch.conf").write_text("hosts: files\n")
        for name in ("hosts", "resolv.conf", "nsswitch.conf"):
            run("mount", "--bind", directory / name, f"/etc/{name}")
        self.outside = Sandbox(OUTSIDE, LOAD_BALANCERS)
        run(*self.outside.enter, "mount", "--bind", self._public_hosts, "/etc/hosts")

    def sandbox(self) -> Sandbox:
        """Return the namespace of a new pod. No address is used twice."""
        return Sandbox(str(ip_address(GATEWAY) + next(self._numbers)))

    def publish(self, services: Mapping[str, Any], slices: Mapping[str, Any]) -> None:
        """Make the names and addresses of the Services lead to their ready endpoints."""
        if self._published == (services, slices):
            return
        self._published = (services, slices)
        hosts, public, rules = [], [], []
        for name, service in services.items():
            metadata, address = service["metadata"], service["spec"]["clusterIP"]
            endpoints = [*_ready_endpoints(name, slices)]
            if address == "None":
                hosts += [_host(pod["addresses"][0], f"{pod['hostname']}.{name}", metadata) for pod in endpoints]
                continue
            hosts.append(_host(address, name, metadata))
            if hostname := metadata.get("annotations", {}).get("external-dns.alpha.kubernetes.io/hostname"):
                public.append(f"{load_balancer_of(service)} {hostname}")
            if endpoints:
                rules += _rules(service, endpoints[-1]["addresses"][0])
        run("nft", "-f", "-", stdin=RULES.format(rules=" ".join(rules)))
        for path, lines in ((self._hosts, hosts), (self._public_hosts, public)):
            path.touch()
            with path.open("r+") as file:  # it is mounted, so it cannot be replaced, and it must never be empty
                file.write("\n".join(["127.0.0.1 localhost", *lines]).ljust(4096, "\n"))


def _ready_endpoints(service: str, slices: Mapping[str, Any]) -> Iterator[Any]:
    for part in slices.values():
        if part["metadata"]["labels"]["kubernetes.io/service-name"] == service:
            yield from (endpoint for endpoint in part["endpoints"] or () if endpoint["conditions"]["ready"])


def _host(address: str, name: str, metadata: Any) -> str:
    qualified = f"{name}.{metadata['namespace']}"
    return f"{address} {qualified}.svc.cluster.local {qualified}.svc {qualified} {name}"


def _rules(service: Any, pod: str) -> Iterator[str]:
    spec = service["spec"]
    for port in spec["ports"]:
        forward = f"tcp dport {port['port']} dnat to {pod}:{port['targetPort']};"
        yield f"ip daddr {spec['clusterIP']} {forward}"
        if spec["type"] == "LoadBalancer":
            for source in spec.get("loadBalancerSourceRanges", ["0.0.0.0/0"]):
                yield f"ip saddr {source} ip daddr {load_balancer_of(service)} {forward}"
