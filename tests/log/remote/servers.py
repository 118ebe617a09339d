"""Servers with the S3 protocol on loopback, and dummy keys for them."""

import json
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from unittest import mock

import pytest

from tests.helpers.ports import free_ports

KEYS = {"access_key_id": "dummy-key-id", "secret_access_key": "dummy-secret"}
ENVIRONMENT = {f"AWS_{name.upper()}": value for name, value in KEYS.items()}
BUCKET, REGION = "events", "us-east-1"


def _create_bucket(endpoint: str) -> None:
    import boto3
    from botocore.config import Config

    keys = {f"aws_{name}": value for name, value in KEYS.items()}
    config = Config(retries={"max_attempts": 10})
    with closing(boto3.client("s3", endpoint_url=endpoint, region_name=REGION, config=config, **keys)) as client:
        client.create_bucket(Bucket=BUCKET)


@contextmanager
def moto() -> Iterator[str]:
    """Yield the endpoint of a server that has BUCKET."""
    pytest.importorskip("obstore", reason="obstore is not installed")
    server = pytest.importorskip("moto.server", reason="moto is not installed").ThreadedMotoServer(
        "127.0.0.1", 0, verbose=False
    )
    responses = pytest.importorskip("moto.s3.responses").S3Response
    put_object, lock = responses.put_object, threading.Lock()

    def put_atomically(response):
        """S3 refuses all but one of concurrent conditional writes. moto checks and writes without a lock."""
        with lock:
            return put_object(response)

    server.start()
    try:
        _create_bucket(endpoint := f"http://127.0.0.1:{server.get_host_and_port()[1]}")
        with mock.patch.object(responses, "put_object", put_atomically):
            yield endpoint
    finally:
        server.stop()


@contextmanager
def seaweedfs(directory: Path, iceberg_port: int = 0) -> Iterator[str]:
    """Yield the endpoint of a SeaweedFS that has BUCKET, and checks the keys."""
    pytest.importorskip("obstore", reason="obstore is not installed")
    if (weed := shutil.which("weed")) is None:
        pytest.skip("weed is not installed: it is in the package seaweedfs of conda-forge")
    login = {"accessKey": KEYS["access_key_id"], "secretKey": KEYS["secret_access_key"]}
    identity = {"name": "test", "credentials": [login], "actions": ["Admin", "Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    names = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    command = [weed, "server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-dir={directory}", "-s3.config=s3.json"]
    command += ["-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=50"]
    command += [f"-s3.port.iceberg={iceberg_port}"]
    command += [f"-{name}={port}" for name, port in ports.items()]
    with (
        (directory / "weed.log").open("wb") as log,
        subprocess.Popen(command, cwd=directory, stdout=log, stderr=log) as server,
    ):
        try:
            while not _listens(ports["s3.port"]):
                assert server.poll() is None, (directory / "weed.log").read_text()
                time.sleep(0.1)
            _create_bucket(endpoint := f"http://127.0.0.1:{ports['s3.port']}")
            yield endpoint
        finally:
            server.kill()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
