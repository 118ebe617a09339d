"""Random changes of users, and moves to other clusters. On each port, a credential may do what a small model says."""

import asyncio
import random
import ssl
from base64 import b64encode
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from http.client import HTTPSConnection
from itertools import count
from json import loads
from pathlib import Path

import pytest

from ottla.backup.nodes import Nodes
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.security import plain
from ottla.broker.tls.authority import authority_of, client_certificate
from ottla.cli.main import run
from ottla.client import AuthenticationFailed, RequestFailed, connect
from ottla.client.administration.security_admin import id_of_user
from ottla.client.testing import cluster
from ottla.mirror import process
from ottla.mirror.settings import LoginSettings, MirrorSettings, TlsSettings
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

SECRET, PASSWORD = b"0123456789abcdef0123456789abcdef", "admin-password"
NAMES, TOPICS = ("ann", "bob"), ("orders", "salaries")
STEPS = 16


@dataclass(eq=False)
class User:
    """A user from its addition to its removal. A later user of the same name is another object."""

    name: str
    password: str
    topics: set[str] = field(default_factory=set)
    tokens: set[str] = field(default_factory=set)


@dataclass(frozen=True)
class Credential:
    kind: str  # password, token or certificate
    owner: User
    secret: str  # for a certificate, its file


class Scene:
    def __init__(self, directory: Path, stack: AsyncExitStack, seed: int) -> None:
        self.directory, self.stack, self.random, self.numbers = directory, stack, random.Random(seed), count()
        self.ca, self.key = str(directory / "ca.pem"), str(directory / "cluster.key")
        for name, text in (("cluster.key", SECRET), ("admin", PASSWORD.encode()), ("ca.pem", authority_of(SECRET).pem)):
            (directory / name).write_bytes(text)
            (directory / name).chmod(0o600)
        self.users: dict[str, User] = {}
        self.credentials: list[Credential] = []
        self.history: list[str] = []

    async def found(self):
        settings = {"secret_file": self.key, "admin_password_file": str(self.directory / "admin")}
        servers = self.stack.enter_context(cluster(kafka=True, tls_client_auth="optional", **settings))
        client = connect(servers, user="admin", password=PASSWORD, ca=self.ca)
        return servers, await self.stack.enter_async_context(client)

    async def command(self, servers, *words: str) -> int:
        return await asyncio.to_thread(run, [*words, "--secret-file", self.key, "--servers", *servers])

    # --- the model ---------------------------------------------------------------------------------------------------

    def expected(self, credential: Credential) -> list[str] | None:
        """Return the topics that a credential shows, or None if it must not log in."""
        user = credential.owner
        is_current = {"password": credential.secret == user.password, "token": credential.secret in user.tokens}
        is_valid = self.users.get(user.name) is user and is_current.get(credential.kind, True)
        return sorted(user.topics) if is_valid else None

    # --- changes -----------------------------------------------------------------------------------------------------

    async def change(self, name: str, action: str) -> None:
        admin, user, password = self.client.admin, self.users.get(name), f"password-{next(self.numbers)}"
        self.history.append(f"{action if user else 'add'} {name}")
        if user is None:
            await admin.add_user(name, password)
            user = self.users[name] = User(name, password)
            self.credentials.append(Credential("password", user, password))
        elif action == "grant":
            user.topics.add(topic := self.random.choice(TOPICS))
            await admin.grant(name, "consume", topic)
        elif action == "token":
            user.tokens.add(token := await admin.add_token(name, expires_s=3600))
            self.credentials.append(Credential("token", user, token))
        elif action == "certificate":
            user_id, file = await id_of_user(self.client.cluster, name), self.directory / f"{password}.pem"
            file.write_bytes(client_certificate(authority_of(SECRET), name, datetime.now(UTC), timedelta(1), user_id))
            self.credentials.append(Credential("certificate", user, str(file)))
        elif action == "remove":
            await admin.remove_user(name)
            del self.users[name]
        else:
            await admin.change_user(name, password=password, keep_tokens=action == "reset, keeping tokens")
            user.password, user.tokens = password, set() if action == "reset" else user.tokens
            self.credentials.append(Credential("password", user, password))

    async def random_change(self) -> str:
        actions = ("grant", "token", "certificate", "remove", "reset", "reset, keeping tokens")
        await self.change(name := self.random.choice(NAMES), self.random.choice(actions))
        return name

    async def restore(self) -> None:
        self.history.append("restore")
        backup, (servers, client) = str(self.directory / f"backup-{next(self.numbers)}"), await self.found()
        assert await self.command(self.servers, "backup", "create", backup) == 0
        assert await self.command(servers, "backup", "restore", backup) == 0
        self.servers, self.client = servers, client

    async def fail_over(self) -> None:
        """Mirror the cluster while it changes, also while the mirror is stopped, and let the standby take over."""
        self.history.append("mirror")
        servers, client = await self.found()
        login = LoginSettings(user="admin", password_file=str(self.directory / "admin"))
        settings = MirrorSettings(self.servers.kafka_servers[0], login=login, tls=TlsSettings(self.ca))

        async def copied(client):
            security = (await Nodes(client).read_metadata())[1].security
            users = {name: (it.credentials, it.user_id) for name, it in security.users.items() if name in NAMES}
            return users, security.acls, dict(security.tokens)

        async def has_caught_up():
            return await copied(client) == await copied(self.client)

        async def has_failed_over():
            return await self.command(servers, "mirror", "failover", "-y") == 0

        for is_last in (False, True):
            for _ in range(4):
                await self.random_change()
            mirror = asyncio.create_task(process.run(client, settings))
            try:
                await until(has_caught_up, interval_s=0.1)
                if is_last:
                    await until(has_failed_over, interval_s=0.2)
            finally:
                mirror.cancel()
                await asyncio.gather(mirror, return_exceptions=True)
        self.history.append("failover")
        self.servers, self.client = servers, client

    # --- what the ports allow ----------------------------------------------------------------------------------------

    def context(self, credential: Credential) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.ca)
        if credential.kind == "certificate":
            context.load_cert_chain(credential.secret)
        return context

    async def by_sdk(self, credential: Credential) -> list[str] | None:
        login = {
            "password": {"user": credential.owner.name, "password": credential.secret},
            "token": {"token": credential.secret},
            "certificate": {"cert": credential.secret},
        }[credential.kind]
        with suppress(AuthenticationFailed):
            async with connect(self.servers, ca=self.ca, **login) as client:
                return sorted(topic.name for topic in await client.admin.list_topics())
        return None

    def by_http(self, credential: Credential) -> list[str] | None:
        basic = b64encode(f"{credential.owner.name}:{credential.secret}".encode()).decode()
        header = {"password": f"Basic {basic}", "token": f"Bearer {credential.secret}"}.get(credential.kind)
        with closing(HTTPSConnection(self.servers.servers[0], context=self.context(credential))) as connection:
            connection.request("GET", "/v1/topics", headers={"Authorization": header} if header else {})
            if (response := connection.getresponse()).status == 401:
                return None
            return sorted(each["topic"] for each in loads(response.read())["topics"])

    def by_kafka(self, credential: Credential) -> list[str] | None:
        mechanism, message = {
            "password": ("PLAIN", f"\0{credential.owner.name}\0{credential.secret}"),
            "token": ("OAUTHBEARER", f"n,,\x01auth=Bearer {credential.secret}\x01\x01"),
        }.get(credential.kind, (None, ""))
        with (
            suppress(ConnectionError, ssl.SSLEOFError),
            Raw(self.servers.kafka_servers[0], self.context(credential)) as raw,
        ):
            if mechanism is not None:
                raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism=mechanism))
                response = raw.ask(request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=message.encode()))
                if response.error_code or response.auth_bytes:
                    return None
            if raw.is_served():
                return sorted(each.name for each in raw.ask(request_class(ApiKey.METADATA, 1)(topics=None)).topics)
        return None

    async def check(self, names) -> None:
        for each in (each for each in self.credentials if each.owner.name in names):
            found = [await self.by_sdk(each), self.by_http(each), self.by_kafka(each)]
            assert found == [self.expected(each)] * 3, f"{each} after {self.history}"


async def test_each_credential_may_do_what_the_model_says(tmp_path: Path, monkeypatch, seed: int) -> None:
    monkeypatch.setattr(plain, "FIRST_DELAY_S", 0.0)
    monkeypatch.setattr(process, "SETTINGS_S", 0.2)
    monkeypatch.setattr(process, "CUT_S", 0.2)
    async with AsyncExitStack() as stack:
        scene = Scene(tmp_path, stack, seed)
        scene.servers, scene.client = await scene.found()
        for topic in TOPICS:
            await scene.client.admin.create_topic(topic, 1)
        for name in NAMES:  # so that each seed has something to revoke
            for action in ("add", "grant", "token", "certificate"):
                await scene.change(name, action)
        moves = dict(zip(scene.random.sample(range(STEPS), 2), (scene.restore, scene.fail_over), strict=True))
        for step in range(STEPS):
            await scene.check([await scene.random_change()])
            if step in moves:
                await moves[step]()
                await scene.check(NAMES)
        with pytest.raises(RequestFailed, match="only super user"):
            await scene.client.admin.remove_user("admin")
