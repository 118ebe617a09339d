"""Generates the Docker Compose file for a cluster."""

from ottla.broker.config import is_machine_name
from ottla.client.version import VERSION
from ottla.common.command_errors import UsageProblem

from ..yaml_text import scalar
from .nodes import HTTP_PORT, addresses

KAFKA_PORT = 9092
FOUNDERS = 3
"""The number of nodes in ``--join``. If that option changed with each new node, Compose would restart all at once."""
COPY_SERVICE = "copy-secrets"
COMPOSE = """\
# A cluster in containers of one machine (docs/guides/compose.md). In a clone of Ottla, create its secrets and start it:
#   mkdir -m 700 secrets && head -c 32 /dev/urandom | base64 > secrets/cluster.key
#   head -c 18 /dev/urandom | base64 > secrets/admin.password
#   docker compose up --wait
# A new cluster requires TLS and logins. An existing one keeps its mode, and needs no admin.password.
# Programs on the host use 127.0.0.1:7080, and Kafka clients 127.0.0.1:9092.
# Containers of the same network use {first}:7080 and {first}:9092.
# In the file .env, NODE_RELEASE selects the image, and NODE_HOST_IP another address of the host.
x-node: &node
  image: &image ottla:${{NODE_RELEASE:-{version}}}
  pull_policy: never
  depends_on:
    {copy}:
      condition: service_completed_successfully
  entrypoint:    # previous.key exists only while the secret is changed
    - sh
    - -c
    - |
      test ! -e /run/secrets/previous.key || export OTTLA_SECRET_FILE_PREVIOUS=/run/secrets/previous.key
      if test -e /run/secrets/admin.password && test ! -e /data/run.json && test "$$OTTLA_INSECURE" != true; then
        export OTTLA_ADMIN_PASSWORD_FILE=/run/secrets/admin.password
      fi
      exec "$$@"
    - sh
  command: [ottla, start, --data, /data, --join, "{join}", --secret-file, /run/secrets/cluster.key]
  init: true
  read_only: true
  tmpfs: [/tmp]
  restart: unless-stopped    # also after a reboot
  stop_signal: SIGTERM
  stop_grace_period: 180s    # the node hands over its partitions, and syncs its logs
  ulimits:
    nofile: 65536    # one file for each replica and connection
  healthcheck:    # without a login, which this path needs in no mode
    test:    # ignores the proxy variables that Docker may set in all containers
      - CMD
      - python
      - -c
      - import urllib.request as u; u.build_opener(u.ProxyHandler({{}})).open('http://127.0.0.1:7080/health/settled')
    interval: 5s
    timeout: 5s
    start_period: 1h    # a node with a new volume first copies its replicas

services:
{services}
  # A mounted file keeps the owner that it has on the host, so the nodes' user gets copies.
  {copy}:
    image: *image
    build: .
    pull_policy: never
    user: "0:0"
    network_mode: none
    command:
      - sh
      - -ec
      - |
        same() {{ cmp -s "/host/$$1.key" "/run/secrets/$$2.key"; }}
        exchanged() {{ same cluster previous && same previous cluster; }}
        if test -e /run/secrets/cluster.key && ! same cluster cluster && ! exchanged; then
          echo "secrets/cluster.key is missing or has changed, and the nodes would refuse each other." >&2
          echo "Restore it, and follow all rounds of 'Change the secret' in docs/guides/compose.md." >&2
          exit 1
        fi
        # Only a new installation gets admin.password. If it is missing, the copy is empty, and no cluster is founded.
        if test ! -e /run/secrets/cluster.key || test -e /run/secrets/admin.password; then
          password=/host/admin.password
          test -e $$password || password=/dev/null
          install -o 1000 -m 400 $$password /run/secrets/admin.password
        fi
        install -o 1000 -m 400 /host/cluster.key /run/secrets/
        rm -f /run/secrets/previous.key
        test ! -e /host/previous.key || install -o 1000 -m 400 /host/previous.key /run/secrets/
    volumes: ["./secrets:/host:ro,z", "secrets:/run/secrets"]

volumes:
{volumes}  secrets:
"""
SERVICE = """\
  {name}:
    <<: *node
    environment:
      OTTLA_ADVERTISE: {name}
{machine}      OTTLA_HTTP_EXTERNAL_LISTEN: 0.0.0.0:17080
      OTTLA_HTTP_EXTERNAL_ADVERTISE: {host}:{http}
      OTTLA_KAFKA_EXTERNAL_LISTEN: 0.0.0.0:19092
      OTTLA_KAFKA_EXTERNAL_ADVERTISE: {host}:{kafka}
    volumes: ["{volume}:/data", "secrets:/run/secrets:ro"]
    ports: ["{host}:{http}:17080", "{host}:{kafka}:19092"]
"""


def compose_file(names: tuple[str, ...]) -> str:
    """Return a Docker Compose file with a service for each of these nodes. Raises UsageProblem."""
    if COPY_SERVICE in names:
        raise UsageProblem(f"--nodes: {COPY_SERVICE} is the name of another service.", hint="Choose another name.")
    services = (
        SERVICE.format(
            name=scalar(name),
            # Commands then accept the service's name in place of the node id, which changes with the volume.
            machine=f"      OTTLA_MACHINE: {scalar(name)}\n" if is_machine_name(name) else "",
            volume=f"data-{name}",
            host="${NODE_HOST_IP:-127.0.0.1}",
            http=HTTP_PORT + number,
            kafka=KAFKA_PORT + number,
        )
        for number, name in enumerate(names)
    )
    return COMPOSE.format(
        first=names[0],
        version=VERSION,
        copy=COPY_SERVICE,
        join=addresses(names[:FOUNDERS]),
        services="\n".join(services),
        volumes="".join(f"  data-{name}:\n" for name in names),
    )
