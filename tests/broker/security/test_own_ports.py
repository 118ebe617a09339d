"""The ports of Connect's workers and of streams applications accept the logins of their cluster."""

import asyncio
from base64 import b64encode
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest

import ottla.client as ottla
from ottla.client import AuthenticationFailed, ConnectFailed, sync
from ottla.client.cluster.worker_authentication import HttpAuthenticator
from ottla.client.testing import LocalCluster, cluster
from ottla.streams.runtime.http_server import http_port

from .worker_port import worker

pytestmark = pytest.mark.slow

SECRET = "0123456789abcdef0123456789abcdef"


class Secured(NamedTuple):
    servers: LocalCluster
    tokens: dict[str, str]


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    file: Path = tmp_path_factory.mktemp("secret") / "cluster.key"
    file.write_text(SECRET)
    with cluster(secret_file=str(file)) as servers:
        with sync.connect(servers) as client:
            client.admin.add_user("admin", "secret", is_super=True)
            for name in ("viewer", "nobody"):
                client.admin.add_user(name, "secret")
            client.admin.grant("viewer", "describe", "cluster")
            client.admin.grant("viewer", "read", "group:counts")
            tokens = {name: client.admin.add_token(name, expires_s=600) for name in ("admin", "viewer", "nobody")}
            client.admin.set_security_mode("on")
        yield Secured(servers, tokens)


async def code(url: str, token: str) -> str:
    async with (
        aiohttp.ClientSession() as session,
        session.get(url, headers={"authorization": f"Bearer {token}"}) as got,
    ):
        return (await got.json())["code"]


async def status(url: str, user: str = "", method: str = "GET") -> int:
    headers = {"authorization": user} if user else {}
    async with aiohttp.ClientSession() as session, session.request(method, url, headers=headers) as response:
        return response.status


@pytest.mark.parametrize("secret", [None, SECRET])
async def test_a_worker_for_connectors_takes_logins(secured: Secured, secret: str | None) -> None:
    async with (
        ottla.connect(secured.servers, token=secured.tokens["viewer"]) as client,
        worker(HttpAuthenticator(client.cluster), secret) as url,
    ):
        found = {
            (user, method): await status(url, f"Bearer {secured.tokens[user]}", method)
            for user in secured.tokens
            for method in ("GET", "PUT")
        }
        assert found == {
            ("admin", "GET"): 200,
            ("admin", "PUT"): 200,
            ("viewer", "GET"): 200,
            ("viewer", "PUT"): 403,
            ("nobody", "GET"): 403,
            ("nobody", "PUT"): 403,
        }
        assert await code(url, secured.tokens["nobody"]) == "OTTLA-TOPIC-AUTHORIZATION-FAILED"
        assert await status(url) == 401
        assert await status(url, "Basic " + b64encode(b"admin:secret").decode()) == 200
        assert await status(url, "Basic " + b64encode(b"admin:wrong").decode()) == 401
        assert await status(url, "Basic " + b64encode(f":{SECRET}".encode()).decode()) == (200 if secret else 401)
        assert await status(url.replace("connectors", "health")) == 200


async def test_a_streams_application_takes_logins(secured: Secured) -> None:
    async with ottla.connect(secured.servers, token=secured.tokens["viewer"]) as client:
        authenticator = HttpAuthenticator(client.cluster)
        check = partial(authenticator.check, operation="read", resource="group:counts")
        figures: Any = type("Figures", (), {"page": lambda self: b""})()
        async with http_port("127.0.0.1:0", figures, check=check) as address:
            url = f"http://{address}/metrics"
            assert await status(url) == 401
            assert await status(url, f"Bearer {secured.tokens['nobody']}") == 403
            assert await code(url, secured.tokens["nobody"]) == "OTTLA-GROUP-AUTHORIZATION-FAILED"
            assert await status(url, f"Bearer {secured.tokens['viewer']}") == 200
            assert await status(url, (await authenticator.headers())["Authorization"]) == 200, "another worker"
            assert await status(f"http://{address}/health/live") == 200


async def test_in_a_trial_a_program_of_this_machine_needs_no_permission(secured: Secured) -> None:
    async with ottla.connect(secured.servers, token=secured.tokens["admin"]) as client:
        await client.admin.set_security_mode("trial")
        try:
            for secret, expected in ((None, (200, 200)), (SECRET, (401, 403))):
                async with worker(HttpAuthenticator(client.cluster), secret) as url:
                    nobody = f"Bearer {secured.tokens['nobody']}"
                    assert (await status(url), await status(url, nobody)) == expected
        finally:
            await client.admin.set_security_mode("on")


async def test_a_password_is_not_taken_from_the_network(secured: Secured) -> None:
    async with ottla.connect(secured.servers, token=secured.tokens["viewer"]) as client:
        with pytest.raises(AuthenticationFailed, match="only from this machine"):
            await HttpAuthenticator(client.cluster).check("Basic x", "10.0.0.8", "describe", "cluster")


async def test_in_mode_open_everything_is_permitted_also_while_no_node_responds() -> None:
    servers = await asyncio.to_thread(cluster().__enter__)
    try:
        async with ottla.connect(servers) as client:
            authenticator = HttpAuthenticator(client.cluster)
            with pytest.raises(ConnectFailed):
                await HttpAuthenticator(NoNodes()).check(None, "127.0.0.1", "alter", "cluster")  # type: ignore[arg-type]
            assert await authenticator.check(None, "127.0.0.1", "alter", "cluster") == (None, "open", True)
            await asyncio.to_thread(servers.kill, 1)
            assert (await authenticator.check(None, "127.0.0.1", "describe", "cluster")).allowed
            with pytest.raises(ConnectFailed):
                await authenticator.check("Bearer x", "127.0.0.1", "alter", "cluster")
    finally:
        await asyncio.to_thread(servers.__exit__, None, None, None)


class NoNodes:
    def __init__(self) -> None:
        self.brokers: dict[int, Any] = {}
