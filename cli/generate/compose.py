"""The Docker Compose file."""

from ottla.client.version import VERSION

from ..yaml_emitter import scalar
from .nodes import HTTP_PORT, addresses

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
