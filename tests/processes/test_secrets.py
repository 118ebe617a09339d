"""A node writes no secret to disk or log, though it gets passwords and tokens in all ways."""

import asyncio
import json
import urllib.error
import urllib.request
from base64 import b64encode, urlsafe_b64decode
from collections.abc import Iterator
from hashlib import pbkdf2_hmac
from pathlib import Path
from typing import Any

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.client import AuthenticationFailed, sync
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.broker.kafka.node import Raw
from tests.broker.security.accounts import ScramClient

from .harness import Cluster, NodeProcess, ottla

pytestmark = [pytest.mark.slow, pytest.mark.processes]
PASSWORD, WRONG, CHANGED = "pa55-Of-Admin", "Wr0ng-Pa55", "0ther-Pa55"
SECRET = "5ecret-of-the-cluster-0123456789"
SALT, ITERATIONS = b"salt-of-16-bytes", 4096


def http(address: str, path: str, authorization: str = "", body: Any = None) -> bytes:
    headers = {"authorization": authorization, "content-type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{address}{path}", data, headers)
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return bytes(response.read())
    except urllib.error.HTTPError as refused:
        with refused:
            return bytes(refused.read())


def basic(password: str) -> str:
    return "Basic " + b64encode(f"admin:{password}".encode()).decode()


def session_token(address: str) -> str:
    """The token that the SDK gets for a password."""
    client = ScramClient("admin", PASSWORD)
    first = client.first.decode()
    begun = json.loads(http(address, "/v1/login", body={"first": first}))
    last = client.respond(begun["first"].encode()).decode()
    done = json.loads(http(address, "/v1/login", body={"first": first, "made_ms": begun["made_ms"], "last": last}))
    token: str = done["token"]
    return token


def kafka_login(address: str, password: str) -> None:
    with Raw(address) as raw:
        raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN"))
        login = request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=f"\0admin\0{password}".encode())
        if not raw.ask(login).error_code:
            change_password(raw)


def change_password(raw: Raw) -> None:
    """Change a password as Kafka's clients do it, with a salted password."""
    schema = request_class(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0)
    change = inner(schema, "upsertions")(
        name="other", mechanism=1, iterations=ITERATIONS, salt=SALT, salted_password=salted(CHANGED)
    )
    assert raw.ask(schema(deletions=(), upsertions=(change,))).results[0].error_code == 0


def salted(password: str) -> bytes:
    return pbkdf2_hmac("sha256", password.encode(), SALT, ITERATIONS)


def traces(secret: str | bytes) -> Iterator[bytes]:
    """Yield the forms in which a secret may have been written."""
    raw = secret.encode() if isinstance(secret, str) else secret
    yield raw
    yield raw.hex().encode()
    yield from (b64encode(bytes(shift) + raw)[4 * (shift > 0) : -4] for shift in range(3))


def log_in_everywhere(node: NodeProcess) -> tuple[str, str]:
    """Use good and wrong passwords at each port. Returns a token, and one that the SDK gets."""
    with sync.connect(node.address, user="admin", password=PASSWORD) as client:
        token = client.admin.add_token("admin", expires_s=600)
        client.admin.create_topic("t", partitions=1)
    with pytest.raises(AuthenticationFailed), sync.connect(node.address, user="admin", password=WRONG):
        pass
    for each in (PASSWORD, WRONG):
        kafka_login(node.kafka_address, each)
        http(node.address, "/v1/node", basic(each))
    return token, session_token(node.address)


async def test_no_secret_is_written_anywhere(tmp_path: Path) -> None:
    secret, password = tmp_path / "cluster.key", tmp_path / "password"
    secret.write_text(SECRET)
    secret.chmod(0o600)
    password.write_text(PASSWORD)
    async with Cluster(tmp_path, 1, "--secret-file", str(secret), "--log-level", "debug", kafka=True) as cluster:
        (node,) = cluster
        there = ("--servers", node.address)
        assert ottla("secure", "--password-file", str(password), *there).returncode == 0
        assert ottla("secure", "on", "--force", *there).returncode == 0
        token, session = await asyncio.to_thread(log_in_everywhere, node)
        shown = [http(node.address, "/metrics", f"Bearer {each}") for each in (token, session)]
        assert all(b"ottla_raft_term" in page for page in shown)
        await node.stop()
        logs = [str(path) for path in node.directory.rglob("*") if path.is_file() and path.suffix in (".log", ".wal")]
        dump = ottla("log", "dump", "--records", *logs)
        shown += [dump.stdout.encode(), dump.stderr.encode(), node.log.encode()]
        assert b"[hidden]" in dump.stdout.encode()
    written = {str(path): path.read_bytes() for path in node.directory.rglob("*") if path.is_file()}
    written |= {f"output {number}": text for number, text in enumerate(shown)}
    assert any(b"admin" in data for data in written.values())
    secrets = [PASSWORD, WRONG, CHANGED, SECRET, salted(CHANGED), token, urlsafe_b64decode(token + "="), session]
    for place, data in written.items():
        for number, each in enumerate(secrets):
            assert not any(trace in data for trace in traces(each)), f"secret {number} is in {place}"


async def test_a_node_does_not_start_if_others_can_read_the_secret(tmp_path: Path) -> None:
    secret, password = tmp_path / "cluster.key", tmp_path / "password"
    secret.write_text(SECRET)
    secret.chmod(0o644)
    password.write_text(PASSWORD)
    async with Cluster(tmp_path, 1, "--secret-file", str(secret)) as cluster:
        (node,) = cluster
        assert "secret.readable" in node.log
        there = ("--servers", node.address)
        assert ottla("secure", "--password-file", str(password), *there).returncode == 0
        switched = ottla("secure", "on", "--force", *there)
        assert switched.returncode == 0
        assert f"n1 will not start again while other users of its machine can read {secret}" in switched.stderr
        await node.stop()
        await node.start()
        assert await node.ended() == 1
        assert "OTTLA-SECRET-READABLE" in node.log
        secret.chmod(0o600)
        await node.start()
        await node.until_ready()
