"""Kafka's clients log in with each mechanism that they have, write a record and read it."""

import asyncio
import base64
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import aiokafka
import aiokafka.abc
import confluent_kafka as ck
import kafka
import kafka.net.sasl.oauth
import pytest

from ottla.broker.server.components import Components
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.raft.metadata.security.commands import AddToken
from tests.broker.security.issuer import Issuer
from tests.helpers.certificates import node_files, trusting

from .registry import SHORT_LIVED_JAVA

JARS = os.environ.get("TESTS_KAFKA_JARS", "")  # conftest.py renames OTTLA_KAFKA_JARS
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"]
NAME, PASSWORD = "zoe-1", "pa,ss=word"
TOKEN = base64.urlsafe_b64encode(bytes(range(32))).decode().rstrip("=")
YEAR_3000_MS = 32_503_680_000_000
WAIT_S = 30.0

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture(scope="module")
def issuer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Issuer]:
    """Start an identity provider, whose tokens the node accepts. Both have the same certificate."""
    with Issuer(node_files(tmp_path_factory.mktemp("tls"))) as running:
        yield running


@pytest.fixture(scope="module")
def ca(issuer: Issuer) -> str:
    """Return the CA of the node's certificate."""
    return issuer.ca


@pytest.fixture(scope="module")
def address(ca: str, issuer: Issuer) -> Iterator[str]:
    """Sessions outlast the tests, because not every client survives the end of one during its first requests."""
    with node(ca, issuer, session_ms=3_600_000) as found:
        yield found


@contextmanager
def node(ca: str, issuer: Issuer, session_ms: int) -> Iterator[str]:
    """Start a node with one user, who also has a token, and yield its address. It answers plain text and TLS."""
    made: list[Components] = []
    init = Components.__init__

    def remember(parts: Components, **arguments: Any) -> None:
        init(parts, **arguments)
        made.append(parts)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Components, "__init__", remember)
        patch.setenv("SSL_CERT_FILE", ca)
        settings = {"tls_cert": str(Path(ca).with_name("node.pem")), "tls_ca": ca, **issuer.settings}
        with cluster(kafka=True, connections_max_reauth_ms=session_ms, **settings) as running:
            with sync.connect(running) as client:
                client.admin.add_user(NAME, PASSWORD)
                client.admin.create_topic("t", partitions=1)
            add_token(running, made[0])
            yield running.kafka_servers[0]


def add_token(running: LocalCluster, parts: Components) -> None:
    """Add a token through the node, because there is no request for it yet."""
    import hashlib

    done: Future[Any] = Future()

    async def add() -> None:
        digest = hashlib.sha256(base64.urlsafe_b64decode(TOKEN + "=")).digest()
        try:
            done.set_result(await parts.channel.submit(AddToken(digest, NAME, YEAR_3000_MS), WAIT_S))
        except Exception as error:
            done.set_exception(error)

    running._node(1).in_loop(lambda loop: setattr(parts, "_adding", loop.create_task(add())))
    done.result(WAIT_S)


class Refused(Exception):
    """The client reports that it could not log in."""


def protocol(ca: str | None) -> str:
    return "SASL_PLAINTEXT" if ca is None else "SASL_SSL"


def with_confluent(address: str, mechanism: str, secret: str, ca: str | None = None) -> bytes:
    def settings() -> dict[str, Any]:
        found = {"bootstrap.servers": address, "security.protocol": protocol(ca), "sasl.mechanisms": mechanism}
        found |= {} if ca is None else {"ssl.ca.location": ca}
        if mechanism == "OAUTHBEARER":
            return {**found, "oauth_cb": lambda _: (secret, YEAR_3000_MS / 1000), "log_level": 0}
        return {**found, "sasl.username": NAME, "sasl.password": secret, "log_level": 0}

    def fail(error: ck.KafkaError) -> None:
        if error.code() == ck.KafkaError._AUTHENTICATION:
            failed.append(error.str())

    failed: list[str] = []
    producer = ck.Producer({**settings(), "error_cb": fail})
    value = os.urandom(8)
    producer.produce("t", value, partition=0)
    while producer.flush(0.1) and not failed:
        pass
    if failed:
        producer.purge()
        raise Refused(failed[0])
    consumer = ck.Consumer({**settings(), "group.id": "none", "enable.auto.commit": False})
    try:
        consumer.assign([ck.TopicPartition("t", 0, ck.OFFSET_BEGINNING)])
        while (message := consumer.poll(WAIT_S)) is not None:
            if message.value() == value:
                return value
        raise AssertionError("the record is missing")
    finally:
        consumer.close()


class PythonToken(kafka.net.sasl.oauth.AbstractTokenProvider):  # type: ignore[misc]
    def __init__(self, secret: str) -> None:
        self._secret = secret

    def token(self) -> str:
        return self._secret


def with_kafka_python(
    address: str, mechanism: str, secret: str, ca: str | None = None, bootstrap_ms: int = 60_000
) -> bytes:
    settings: dict[str, Any] = {
        "bootstrap_servers": address,
        "security_protocol": protocol(ca),
        "sasl_mechanism": mechanism,
        "ssl_cafile": ca,
    }
    if mechanism == "OAUTHBEARER":
        settings["sasl_oauth_token_provider"] = PythonToken(secret)
    else:
        settings |= {"sasl_plain_username": NAME, "sasl_plain_password": secret}
    value = os.urandom(8)
    try:
        with kafka.KafkaAdminClient(
            **settings, bootstrap_timeout_ms=bootstrap_ms
        ) as admin:  # it tries again until then
            admin.list_topics()
    except kafka.errors.KafkaError as error:
        raise Refused(str(error)) from error
    producer = kafka.KafkaProducer(**settings)
    producer.send("t", value, partition=0).get(WAIT_S)
    producer.close()
    consumer = kafka.KafkaConsumer(**settings, consumer_timeout_ms=WAIT_S * 1000)
    try:
        where = kafka.TopicPartition("t", 0)
        consumer.assign([where])
        consumer.seek_to_beginning(where)
        return next(bytes(message.value) for message in consumer if message.value == value)
    finally:
        consumer.close()


class AioToken(aiokafka.abc.AbstractTokenProvider):  # type: ignore[misc]
    def __init__(self, secret: str) -> None:
        self._secret = secret

    async def token(self) -> str:
        return self._secret


def with_aiokafka(address: str, mechanism: str, secret: str, ca: str | None = None) -> bytes:
    return asyncio.run(_with_aiokafka(address, mechanism, secret, ca))


async def _with_aiokafka(address: str, mechanism: str, secret: str, ca: str | None = None) -> bytes:
    settings: dict[str, Any] = {
        "bootstrap_servers": address,
        "security_protocol": protocol(ca),
        "sasl_mechanism": mechanism,
        "ssl_context": None if ca is None else trusting(Path(ca)),
    }
    if mechanism == "OAUTHBEARER":
        settings["sasl_oauth_token_provider"] = AioToken(secret)
    else:
        settings |= {"sasl_plain_username": NAME, "sasl_plain_password": secret}
    value = os.urandom(8)
    producer = aiokafka.AIOKafkaProducer(**settings)
    try:
        await producer.start()
        await producer.send_and_wait("t", value, partition=0)
    except aiokafka.errors.KafkaError as error:
        raise Refused(str(error)) from error
    finally:
        await producer.stop()
    consumer = aiokafka.AIOKafkaConsumer(**settings)
    await consumer.start()
    try:
        where = aiokafka.TopicPartition("t", 0)
        consumer.assign([where])
        await consumer.seek_to_beginning(where)
        async with asyncio.timeout(WAIT_S):
            while True:
                message = await consumer.getone()
                if message.value == value:
                    return value
    finally:
        await consumer.stop()


LIBRARIES = [with_confluent, with_kafka_python, with_aiokafka]


def assert_refused(write_and_read: Callable[..., bytes], address: str, mechanism: str, secret: str) -> None:
    """kafka-python gives up only at its timeout, so that is short here."""
    options = {"bootstrap_ms": 5_000} if write_and_read is with_kafka_python else {}
    with pytest.raises(Refused):
        write_and_read(address, mechanism, secret, **options)


@pytest.mark.parametrize("mechanism", MECHANISMS)
@pytest.mark.parametrize("write_and_read", LIBRARIES)
@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
def test_a_client_logs_in(
    address: str, ca: str, mechanism: str, write_and_read: Callable[[str, str, str, str | None], bytes], tls: bool
) -> None:
    secret = TOKEN if mechanism == "OAUTHBEARER" else PASSWORD
    assert write_and_read(address, mechanism, secret, ca if tls else None)


@pytest.mark.parametrize("mechanism", MECHANISMS)
@pytest.mark.parametrize("write_and_read", LIBRARIES)
def test_a_client_reports_that_it_could_not_log_in(
    address: str, mechanism: str, write_and_read: Callable[[str, str, str], bytes]
) -> None:
    assert_refused(write_and_read, address, mechanism, TOKEN[:-2] + "AA" if mechanism == "OAUTHBEARER" else "wrong")


@pytest.mark.parametrize("write_and_read", LIBRARIES)
def test_a_client_logs_in_with_a_token_of_another_issuer(
    address: str, issuer: Issuer, write_and_read: Callable[[str, str, str], bytes]
) -> None:
    assert write_and_read(address, "OAUTHBEARER", issuer.token())
    assert_refused(write_and_read, address, "OAUTHBEARER", issuer.token(aud="others"))


def test_librdkafka_gets_its_token_from_the_identity_provider(address: str, issuer: Issuer) -> None:
    """The client has the settings of docs/reference/kafka.md."""
    failed: list[str] = []
    producer = ck.Producer(
        {
            "bootstrap.servers": address,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanisms": "OAUTHBEARER",
            "sasl.oauthbearer.method": "oidc",
            "sasl.oauthbearer.token.endpoint.url": f"{issuer.url}/token",
            "sasl.oauthbearer.client.id": "billing",
            "sasl.oauthbearer.client.secret": "secret",
            "https.ca.location": issuer.ca,
            "error_cb": lambda error: failed.append(error.str()),
        }
    )
    producer.produce("t", b"x", partition=0)
    while producer.flush(0.1) and not failed:
        pass
    assert not failed


@pytest.mark.real_system
@pytest.mark.skipif(not shutil.which("java"), reason="java is not installed")
@pytest.mark.skipif(not JARS or not Path(JARS).is_dir(), reason="OTTLA_KAFKA_JARS names no directory of Kafka's jars")
def test_the_java_client_gets_its_token_from_the_identity_provider(
    address: str, issuer: Issuer, tmp_path: Path
) -> None:
    """The client has the settings of docs/reference/kafka.md, and the CA of the provider's certificate."""
    file, url = tmp_path / "client.properties", f"{issuer.url}/token"
    file.write_text(f"""bootstrap.servers={address}
security.protocol=SASL_PLAINTEXT
sasl.mechanism=OAUTHBEARER
sasl.oauthbearer.token.endpoint.url={url}
sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler
sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \\
  clientId="billing" clientSecret="secret" ssl.truststore.type="PEM" ssl.truststore.location="{issuer.ca}";
""")
    program = str(Path(__file__).with_name("KafkaIdentityProvider.java"))
    allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}"
    command = [*SHORT_LIVED_JAVA, "-cp", f"{JARS}/*", allowed, program, str(file)]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert (ran.returncode, ran.stdout) == (0, "t\n"), ran.stderr


@pytest.mark.nightly
@pytest.mark.real_system
@pytest.mark.skipif(not shutil.which("java"), reason="java is not installed")
@pytest.mark.skipif(not JARS or not Path(JARS).is_dir(), reason="OTTLA_KAFKA_JARS names no directory of Kafka's jars")
@pytest.mark.parametrize(
    "tls", [pytest.param(False, marks=pytest.mark.nightly, id="plain"), pytest.param(True, id="tls")]
)
def test_the_java_client_logs_in_and_reports_a_failure(ca: str, issuer: Issuer, tls: bool) -> None:
    """Sessions are short, so that the client must log in again."""
    program = str(Path(__file__).with_name("KafkaLogin.java"))
    with node(ca, issuer, session_ms=1_500) as address:
        ran = subprocess.run(
            [*SHORT_LIVED_JAVA, "-cp", f"{JARS}/*", program, address, NAME, PASSWORD, TOKEN, *([ca] if tls else [])],
            capture_output=True,
            text=True,
            timeout=120,
        )
    assert ran.returncode == 0, ran.stderr
    expected = [
        f"{mechanism} {outcome}" for mechanism in MECHANISMS for outcome in ("read 3", "SaslAuthenticationException")
    ]
    assert ran.stdout.splitlines() == expected
