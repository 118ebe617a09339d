"""A server that speaks S3's protocol, and fixtures for a bucket in it."""

from collections.abc import Iterator
from typing import Any

import pytest

pytest.importorskip("obstore", reason="obstore is not installed")

LOGIN = "access_key_id=${env:KEY} secret_access_key=${env:KEY}"


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    moto_server: Any = pytest.importorskip("moto.server", reason="moto is not installed")
    server = moto_server.ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    host, port = server.get_host_and_port()
    yield f"http://{host}:{port}"
    server.stop()


@pytest.fixture
def settings(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    monkeypatch.setenv("KEY", "x")
    return {"url": "s3://archive/all", "endpoint": endpoint, "region": "us-east-1", "credentials": LOGIN}


@pytest.fixture
async def store(settings: dict[str, Any]) -> Any:
    import boto3

    client = boto3.client(
        "s3",
        endpoint_url=settings["endpoint"],
        region_name="us-east-1",
        aws_access_key_id="x",
        aws_secret_access_key="x",
    )
    client.create_bucket(Bucket="archive")
    yield client
    await objects(client)
    client.delete_bucket(Bucket="archive")


async def objects(client: Any) -> dict[str, bytes]:
    """Delete all objects, and return those that are no checkpoints."""
    found = {}
    for each in client.list_objects_v2(Bucket="archive").get("Contents", []):
        found[each["Key"]] = client.get_object(Bucket="archive", Key=each["Key"])["Body"].read()
        client.delete_object(Bucket="archive", Key=each["Key"])
    return {name: data for name, data in found.items() if not name.endswith(".checkpoint")}
