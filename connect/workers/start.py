"""Runs a Connect worker together with its REST API."""

import logging
import socket
from collections.abc import Collection
from pathlib import Path

from ottla.client import connect
from ottla.client.spi.http import HttpAuthenticator, TlsOptions, WorkerTls, is_loopback

from ..clock import cluster_time
from .groups import WorkerGroup, require_for_group, worker_needs
from .rest.access import read_secret
from .rest.server import DEFAULT, listen, parse_address, serve
from .worker import ConnectWorker, WorkerLocation

log = logging.getLogger("ottla.connect")


async def run_worker(
    servers: str,
    group: WorkerGroup,
    http: str | None = None,
    secret_file: str | None = None,
    allowed: Collection[str] = (),
    tls: TlsOptions | None = None,
) -> None:
    """Run a Connect worker with its REST API until cancelled. Raises OttlaError.

    ``http`` is the API's address: by default 127.0.0.1:8083, or a free port if that one is taken. A non-loopback
    address requires a secret, and connectors may then use only what ``allowed`` lists.
    """
    host, _ = parse_address(http or DEFAULT)
    secret = read_secret(host, secret_file)
    with listen(http) as port:
        number = port.getsockname()[1]
        async with connect(servers) as client, cluster_time(client):
            await require_for_group(client, group, "a worker of", worker_needs(group))
            location = WorkerLocation(servers, group, f"{socket.gethostname()}:{number}")
            worker = ConnectWorker(client, location)
            restricted = None if is_loopback(host) else [_absolute(each) for each in allowed]
            authenticator = HttpAuthenticator(client.cluster)
            own_files = [file for file in (secret_file, *(tls[:2] if tls else ())) if file]
            async with serve(
                port,
                worker,
                secret,
                restricted,
                authenticator,
                WorkerTls(authenticator, group.name, host, tls),
                own_files,
            ):
                log.info("A worker of the group %s runs. REST: http://%s:%d", group.name, host, number)
                await worker.run()


def _absolute(allowed: str) -> str:
    return allowed if ":" in allowed else str(Path(allowed).resolve())
