"""Passwords, client certificates and the cluster's secret change while programs run."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path

import confluent_kafka
import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.broker.tls.authority import authority_of, client_certificate
from ottla.cli.main import run
from ottla.client import AuthenticationFailed, RequestFailed, connect, sync
from ottla.client.administration.security_admin import id_of_user
from ottla.client.testing import LocalCluster, cluster
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw
from tests.helpers.polling import wait_until

pytestmark = pytest.mark.slow
SECRET, PREVIOUS = b"0123456789abcdef" * 2, b"fedcba9876543210" * 2
OLD, NEW = "the-old-password", "the-new-password"
_names = count()


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("files")
    for name, text in (("cluster.key", SECRET), ("previous.key", PREVIOUS), ("admin", b"password")):
        (directory / name).write_bytes(text)
        (directory / name).chmod(0o600)
    (directory / "ca.pem").write_bytes(authority_of(SECRET).pem)
    return directory


@pytest.fixture(scope="module")
def servers(files: Path) -> Iterator[LocalCluster]:
    with cluster(
        kafka=True,
        secret_file=str(files / "cluster.key"),
        secret_file_previous=str(files / "previous.key"),
        admin_password_file=str(files / "admin"),
        tls_client_auth="optional",
        offsets_topic_num_partitions=1,
    ) as running:
        yield running


@pytest.fixture
def admin(servers: LocalCluster) -> Iterator[sync.Client]:
    with sync.connect(servers, user="admin", password="password") as client:
        yield client


@pytest.fixture
def user(admin: sync.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Add a user with a topic of its name. The environment logs it in with the file ``password``."""
    name = f"user-{next(_names)}"
    admin.admin.add_user(name, OLD)
    admin.admin.create_topic(name, partitions=1)
    admin.admin.grant(name, "produce", name)
    admin.admin.grant(name, "consume", name, groups=name)
    (tmp_path / "password").write_text(OLD)
    monkeypatch.setenv("OTTLA_USER", name)
    monkeypatch.setenv("OTTLA_PASSWORD_FILE", str(tmp_path / "password"))
    return name


@pytest.fixture
def as_admin(servers: LocalCluster, files: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]):
    def enter(*words: str) -> str:
        with monkeypatch.context() as patch:
            patch.setenv("OTTLA_USER", "admin")
            patch.setenv("OTTLA_PASSWORD_FILE", str(files / "admin"))
            assert run([*words, "--servers", servers.servers[0]]) == 0
        return "".join(capsys.readouterr())

    return enter


def accepts(servers: LocalCluster, user: str, password: str) -> bool:
    """Return whether SCRAM and PLAIN accept a password. They must agree."""
    with Raw(servers.kafka_servers[0]) as raw:
        raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN"))
        login = request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=f"\0{user}\0{password}".encode())
        by_plain = raw.ask(login).error_code == 0
    try:
        with sync.connect(servers, user=user, password=password):
            assert by_plain
    except AuthenticationFailed:
        assert not by_plain
    return by_plain


def topics_of(client: sync.Client) -> list[str]:
    return [topic.name for topic in client.admin.list_topics()]


def test_no_program_fails_while_a_password_changes(servers: LocalCluster, user: str, tmp_path: Path, as_admin) -> None:
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": user}
    errors: list[confluent_kafka.KafkaError] = []
    settings = {"bootstrap.servers": servers.kafka_servers[0], "enable.idempotence": True, "error_cb": errors.append}
    kafka = confluent_kafka.Producer({**settings, **login, "sasl.password": OLD, "log_level": 0})
    stopped, done = threading.Event(), []

    def work() -> None:
        with (
            sync.connect(servers) as client,
            client.producer() as producer,
            client.consumer(user, group=user, start="earliest") as consumer,
        ):
            records = iter(consumer)
            while not stopped.is_set():
                value = b"%d" % len(done)
                producer.send(user, value)
                kafka.produce(user, value)
                assert kafka.flush(120) == 0
                assert [next(records).value, next(records).value] == [value, value]
                consumer.commit()
                done.append(value)

    def goes_on() -> None:
        before = len(done)
        wait_until(lambda: len(done) > before + 3 or (working.done() and working.result()))

    with ThreadPoolExecutor() as threads:
        working = threads.submit(work)
        try:
            goes_on()
            (tmp_path / "new").write_text(NEW)
            as_admin("user", "passwd", user, "--password-file", str(tmp_path / "new"), "--keep-old")
            assert [accepts(servers, user, each) for each in (OLD, NEW)] == [True, True]
            assert f"ottla user passwd {user} --drop-old" in as_admin("doctor")
            (tmp_path / "new").replace(tmp_path / "password")
            kafka.set_sasl_credentials(user, NEW)
            goes_on()
            as_admin("user", "passwd", user, "--drop-old")
            goes_on()
        finally:
            stopped.set()
        working.result()
    assert not [error for error in errors if error.fatal() or error.code() == error._AUTHENTICATION]
    assert [accepts(servers, user, each) for each in (OLD, NEW)] == [False, True]


def test_only_the_connections_of_the_old_password_end(servers: LocalCluster, admin: sync.Client, user: str) -> None:
    def logged_in(password: str) -> Raw:
        raw = Raw(servers.kafka_servers[0])
        raw.ask(request_class(ApiKey.SASL_HANDSHAKE, 1)(mechanism="PLAIN"))
        raw.ask(request_class(ApiKey.SASL_AUTHENTICATE, 1)(auth_bytes=f"\0{user}\0{password}".encode()))
        return raw

    with logged_in(OLD) as before:
        admin.admin.add_password(user, NEW)
        admin.admin.add_password(user, NEW)
        with pytest.raises(RequestFailed, match="two passwords already"):
            admin.admin.add_password(user, "a-third-password")
        with logged_in(OLD) as old, logged_in(NEW) as new:
            assert [raw.is_served() for raw in (before, old, new)] == [True, True, True]
            admin.admin.drop_old_password(user)
            assert [before.receive(), old.receive(), new.is_served()] == [None, None, True]
    admin.admin.add_password(user, OLD)
    admin.admin.change_user(user, password="a-plain-change")
    assert [accepts(servers, user, each) for each in (OLD, NEW)] == [False, False]
    with pytest.raises(RequestFailed, match="there is no user"):
        admin.admin.drop_old_password("nobody")


def test_a_file_may_change_before_the_password(
    servers: LocalCluster, admin: sync.Client, user: str, tmp_path: Path
) -> None:
    with sync.connect(servers) as client:
        for in_file, valid in (("", OLD), (NEW, OLD), (NEW, NEW)):
            (tmp_path / "password").write_text(in_file)
            admin.admin.change_user(user, password=valid)  # which ends the login
            assert topics_of(client) == [user]


def issue(servers: LocalCluster, admin: sync.Client, path: Path, secret: bytes, user: str) -> Path:
    if user not in [each.name for each in admin.admin.list_users()]:
        admin.admin.add_user(user, OLD)

    async def ask() -> int:
        async with connect(servers, user="admin", password="password") as client:
            return await id_of_user(client.cluster, user)

    user_id = asyncio.run(ask())
    path.write_bytes(client_certificate(authority_of(secret), user, datetime.now(UTC), timedelta(days=1), user_id))
    return path


def test_a_renewed_certificate_is_shown_to_the_next_node(
    servers: LocalCluster, files: Path, admin: sync.Client, user: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("OTTLA_USER")
    certificate = issue(servers, admin, tmp_path / "client.pem", SECRET, "stranger")
    with sync.connect(servers, ca=files / "ca.pem", cert=certificate) as client:
        assert topics_of(client) == []
        renewed = issue(servers, admin, certificate, SECRET, user).read_text()
        for text in (renewed, renewed[renewed.index("-----BEGIN CERT") :]):  # the second is half written
            certificate.write_text(text)
            servers.kill(1)
            servers.start(1)
            assert topics_of(client) == [user]


def test_doctor_names_the_certificates_of_the_old_secret(
    servers: LocalCluster, files: Path, admin: sync.Client, tmp_path: Path, as_admin
) -> None:
    assert "The secret is being changed" in as_admin("doctor")
    for secret, name in ((SECRET, "renewed"), (PREVIOUS, "forgotten")):
        with sync.connect(
            servers, ca=files / "ca.pem", cert=issue(servers, admin, tmp_path / "client.pem", secret, name)
        ):
            pass
    assert "secret.file.previous have logged in: forgotten." in as_admin("doctor")
