"""Deployment files: systemd units with node settings, a Docker Compose file, and a Kubernetes manifest."""

import re
from collections.abc import Mapping
from pathlib import Path

from ottla.client.errors import OttlaError
from ottla.client.version import VERSION
from ottla.common.command_errors import UsageProblem
from ottla.common.messages import eprint

from ..yaml_emitter import scalar

# --- Node names -------------------------------------------------------------------------------------------------------

NODES_MAX = 7
"""Most nodes that can form a cluster together. Others join later."""
HTTP_PORT = 7080
_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9_.-]{0,251}[A-Za-z0-9])?")


def node_names(text: str, option: str = "--nodes") -> tuple[str, ...]:
    """Read names such as ``a,b,c``, or a number of nodes: 3 means n1,n2,n3. Raises UsageProblem for ``option``."""
    text = text.strip()
    if text.isascii() and text.isdigit():
        count = int(text[:9])
        names = tuple(f"n{number}" for number in range(1, min(count, NODES_MAX + 1) + 1))
    else:
        names = tuple(name.strip() for name in text.split(","))
    if not 1 <= len(names) <= NODES_MAX:
        raise UsageProblem(f"{option} {text} is not 1 to {NODES_MAX} nodes.", hint="More can join the cluster later.")
    for name in names:
        if not _NAME.fullmatch(name):
            raise UsageProblem(
                f"{option}: {name!r:.100} is not a valid machine name.", hint=f"For example: {option} a,b,c"
            )
    if len({name.lower() for name in names}) < len(names):
        raise UsageProblem(f"{option} {text} names a machine twice.", hint="Each node needs a machine of its own.")
    return names


def addresses(names: tuple[str, ...]) -> str:
    """Return the value of ``--join`` for these nodes."""
    return ",".join(f"{name}:{HTTP_PORT}" for name in names)


# --- systemd ----------------------------------------------------------------------------------------------------------

SETTINGS_FILE, UNIT_FILE = "ottla.toml", "ottla.service"
SETTINGS = """\
advertise = "{name}"    # the name by which the other machines and all clients reach this one
{join}data = "/var/lib/ottla"
secret.file = "/etc/ottla/cluster.key"    # ottla.service overrides this with a copy that the node may read
# rack = "room-1"    # if the machines are in several rooms or zones: each then gets copies of all records
# processes = 4    # to use four cores of this machine
"""
UNIT = """\
[Unit]
Description=Ottla node
Wants=network-online.target
After=network-online.target

# After a mistake in the settings, the node fails at each start. It stays stopped after 20 starts in two minutes.
StartLimitIntervalSec=120
StartLimitBurst=20

[Service]
Type=exec
User=ottla
StateDirectory=ottla
StateDirectoryMode=0700
LoadCredential=cluster.key:/etc/ottla/cluster.key
ExecStart=/opt/ottla/bin/ottla start --config /etc/ottla/ottla.toml --secret-file ${CREDENTIALS_DIRECTORY}/cluster.key
Restart=on-failure
RestartSec=2

# SIGTERM lets the node hand over its partitions. A second one would end it at once, so only the node itself gets it.
KillMode=mixed
KillSignal=SIGTERM
TimeoutStopSec=180

# One file for each replica and connection. There is no CPUQuota: a node that is held up looks dead to the others.
LimitNOFILE=65536

# Only /var/lib/ottla can be written. Directories in log.dirs need a line such as ReadWritePaths=/disk2/ottla
ProtectSystem=strict
PrivateTmp=yes
NoNewPrivileges=yes

[Install]
WantedBy=multi-user.target
"""


def settings_of(names: tuple[str, ...], join: str | None) -> dict[str, str]:
    """Return the settings file of each machine.

    The nodes join the cluster of the machines ``join``, or else form a new one. Each list names all of them, so that a
    node with a new disk finds the cluster while any other node runs.
    """
    there = () if join is None else node_names(join, "--join")
    known = tuple(dict.fromkeys((*there, *names)))[:NODES_MAX]
    line = f'join = "{addresses(known)}"\n' if len(known) > 1 else ""
    return {name: SETTINGS.format(name=name, join=line) for name in names}


def print_files(settings: Mapping[str, str]) -> None:
    """Print all files, each after a comment with its path."""
    for name, text in settings.items():
        print(f"# /etc/ottla/{SETTINGS_FILE} on {name}\n{text}")
    print(f"# /etc/systemd/system/{UNIT_FILE} on every machine\n{UNIT}", end="")


def write_files(settings: Mapping[str, str], directory: Path) -> None:
    """Write the files of each machine into a directory with its name. Raises OttlaError if one of these exists."""
    taken = next((directory / name for name in settings if (directory / name).exists()), None)
    if taken is not None:
        raise OttlaError(f"{taken} exists already.", code="OTTLA-DATA-UNUSABLE", hint="Name a new directory.")
    try:
        for name, text in settings.items():
            (directory / name).mkdir(parents=True)
            (directory / name / SETTINGS_FILE).write_text(text)
            (directory / name / UNIT_FILE).write_text(UNIT)
    except OSError as error:
        raise OttlaError(f"{directory}: {error.strerror}.", code="OTTLA-DATA-UNUSABLE") from error
    eprint(f"Wrote {SETTINGS_FILE} and {UNIT_FILE} for {', '.join(settings)} into {directory}.")


# --- Docker Compose ---------------------------------------------------------------------------------------------------

COMPOSE = """\
# A cluster in containers of one machine. In a clone of Ottla, create its secret and start it:
#   head -c 32 /dev/urandom | base64 > cluster.key && chmod 600 cluster.key    # as the user with the id 1000
#   docker compose up --build --wait
# Containers of the same network use {first}:7080, and Kafka clients {first}:9092.
x-node: &node
  image: ottla:{version}
  build:
    context: .
    dockerfile_inline: |
      FROM python:3.13 AS build
      COPY . /src
      RUN python -m venv /opt/ottla && /opt/ottla/bin/pip install --no-cache-dir /src
      FROM python:3.13-slim
      COPY --from=build /opt/ottla /opt/ottla
      RUN useradd --uid 1000 ottla && install -d -o ottla /data
      ENV PATH=/opt/ottla/bin:$$PATH
      USER ottla
  command: [ottla, start, --data, /data, --join, "{join}", --secret-file, /run/secrets/cluster.key]
  secrets: [cluster.key]
  init: true
  restart: on-failure
  stop_signal: SIGTERM
  stop_grace_period: 180s    # the node hands over its partitions, and syncs its logs
  ulimits:
    nofile: 65536    # one file for each replica and connection
  healthcheck:    # without a login, so that it also works after `ottla secure on`
    test: [CMD, python, -c, "import urllib.request as u; u.urlopen('http://127.0.0.1:7080/health/settled')"]
    interval: 5s
    timeout: 5s
    start_period: 60s

services:
{services}
volumes:
{volumes}
secrets:
  cluster.key:
    file: ./cluster.key
"""
SERVICE = """\
  {name}:
    <<: *node
    environment:
      OTTLA_ADVERTISE: {name}
    volumes: ["{volume}:/data"]
    ports: ["127.0.0.1:{port}:7080"]    # HTTP for this machine
"""


def compose_file(names: tuple[str, ...]) -> str:
    """Return the file for these nodes."""
    services = (
        SERVICE.format(name=scalar(name), volume=f"data-{name}", port=HTTP_PORT + number)
        for number, name in enumerate(names)
    )
    return COMPOSE.format(
        first=names[0],
        version=VERSION,
        join=addresses(names),
        services="\n".join(services),
        volumes="".join(f"  data-{name}:\n" for name in names),
    )


# --- Kubernetes -------------------------------------------------------------------------------------------------------

MANIFEST = """\
# Create the secret first:
#   head -c 32 /dev/urandom | base64 > cluster.key
#   kubectl create secret generic ottla --from-file=cluster.key
# Clients in the cluster use ottla:7080, and Kafka clients ottla:9092.
apiVersion: v1
kind: Service
metadata:
  name: ottla-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true    # the nodes must find each other before the first one is ready
  selector: {{app: ottla}}
  ports:
    - {{name: http, port: 7080}}
    - {{name: kafka, port: 9092}}
---
apiVersion: v1
kind: Service
metadata:
  name: ottla
spec:
  selector: {{app: ottla}}
  ports:
    - {{name: http, port: 7080}}
    - {{name: kafka, port: 9092}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ottla
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{app: ottla}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ottla
spec:
  replicas: {count}    # more may join later. Before you lower the number: ottla node decommission
  serviceName: ottla-nodes
  podManagementPolicy: Parallel    # no node is ready before all of them have formed the cluster
  persistentVolumeClaimRetentionPolicy: {{whenDeleted: Retain, whenScaled: Retain}}
  selector:
    matchLabels: {{app: ottla}}
  template:
    metadata:
      labels: {{app: ottla}}
    spec:
      enableServiceLinks: false    # its variables, such as OTTLA_PORT, would be taken for settings
      terminationGracePeriodSeconds: 180    # the node hands over its partitions, and syncs its logs
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
      affinity:
        podAntiAffinity:    # to try this on fewer machines, remove it
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{app: ottla}}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{app: ottla}}
      containers:
        - name: ottla
          image: {image}
          command:
            - ottla
            - start
            - --data
            - /data/node
            - --advertise
            - $(POD_NAME).ottla-nodes.$(POD_NAMESPACE).svc
            - --join
            - {join}
            - --secret-file
            - /etc/ottla/cluster.key
          env:
            - name: POD_NAME
              valueFrom: {{fieldRef: {{fieldPath: metadata.name}}}}
            - name: POD_NAMESPACE
              valueFrom: {{fieldRef: {{fieldPath: metadata.namespace}}}}
          ports:
            - {{name: http, containerPort: 7080}}
            - {{name: kafka, containerPort: 9092}}
          livenessProbe:    # a node without a quorum is alive: to restart it would not help
            httpGet: {{path: /health/live, port: http}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:    # an update goes on to the next pod when the replicas of the last one are in sync again
            httpGet: {{path: /health/settled, port: http}}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:    # no limit of processor time: a node that is held up looks dead to the others
            requests: {{cpu: "1", memory: 2Gi}}
          volumeMounts:
            - {{name: data, mountPath: /data}}
            - {{name: secret, mountPath: /etc/ottla, readOnly: true}}
      volumes:
        - name: secret
          secret: {{secretName: ottla, defaultMode: 0400}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {{storage: 100Gi}}
"""


def manifest(count: int, image: str | None) -> str:
    """Return the manifest for this many pods. Without ``image``, they use the one that the Compose file builds."""
    pods = tuple(f"ottla-{number}.ottla-nodes.$(POD_NAMESPACE).svc" for number in range(count))
    return MANIFEST.format(count=count, image=image or f"ottla:{VERSION}", join=addresses(pods))
