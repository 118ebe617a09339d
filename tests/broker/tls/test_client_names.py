"""Client certificates: the users that they name, and their permissions."""

import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.broker.tls.authority import authority_of, client_certificate
from ottla.broker.tls.client_names import apply_rules, common_name, distinguished_name, parse_rules
from ottla.cli.main import run
from ottla.client import AuthenticationFailed, NotAuthorized, sync
from ottla.client.testing import cluster
from ottla.common.errors import ConfigError
from tests.broker.kafka.kio_bytes import request_class
from tests.broker.kafka.node import Raw
from tests.helpers.certificates import SECRET, node_files, trusting

pytestmark = pytest.mark.slow

OF_KAFKAS_DOCS = (
    "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/, RULE:^CN=(.*?),OU=(.*?),O=(.*?),L=(.*?),ST=(.*?),C=(.*?)$/$1@$2/L, "
    "RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/L, DEFAULT"
)


@pytest.mark.parametrize(
    ("rules", "name", "user"),
    [
        (OF_KAFKAS_DOCS, "CN=serviceuser,OU=ServiceUsers,O=Unknown,L=Unknown,ST=Unknown,C=Unknown", "serviceuser"),
        (OF_KAFKAS_DOCS, "CN=adminUser,OU=Admin,O=Unknown,L=Unknown,ST=Unknown,C=Unknown", "adminuser@admin"),
        (OF_KAFKAS_DOCS, "OU=x,cn=A.b", "a.b"),
        (OF_KAFKAS_DOCS, "O=x", "O=x"),
        ("RULE:^CN=(.*?)$/$1/U", "CN=a", "A"),
        ("RULE:^CN=.*$/u-$0/", "CN=a", "u-CN=a"),
        ("RULE:^CN=(.*?)$/$1/", "O=a", ""),
        (r"RULE:^CN=a\/b$/x$2/", "CN=a/b", "x"),
        ("DEFAULT", "CN=a", "CN=a"),
    ],
)
def test_rules_find_the_user(rules: str, name: str, user: str) -> None:
    assert apply_rules(parse_rules(rules), name) == user


@pytest.mark.parametrize("rules", ["RULE:a", "default", "RULE:a/b/L DEFAULT", "RULE:(/b/"])
def test_wrong_rules_are_refused(rules: str) -> None:
    with pytest.raises(ConfigError, match=r"ssl\.principal\.mapping\.rules"):
        parse_rules(rules)


def test_a_name_is_written_as_kafka_writes_it() -> None:
    subject = (
        (("countryName", "SE"),),
        (("organizationName", "Acme, Inc"),),
        (("organizationalUnitName", "dev"), ("userId", "7")),
        (("commonName", "alice"),),
    )
    assert distinguished_name({"subject": subject}) == r"CN=alice,OU=dev+UID=7,O=Acme\, Inc,C=SE"
    assert common_name({"subject": subject}) == "alice"
    assert common_name({"subject": (*subject, (("commonName", "bob"),))}) == ""


def shown(ca: Path, certificate: Path) -> ssl.SSLContext:
    context = trusting(ca)
    context.load_cert_chain(certificate)
    return context


def topics_seen(address: str, context: ssl.SSLContext) -> Any:
    with Raw(address, context) as raw:
        return [topic.name for topic in raw.ask(request_class(ApiKey.METADATA, 1)(topics=None)).topics]


def test_a_certificate_is_a_login(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "cluster.key").write_bytes(SECRET)
    ca = node_files(tmp_path).ca
    assert ca is not None
    old = client_certificate(authority_of(SECRET), "billing", datetime.now(UTC) - timedelta(days=2), timedelta(days=1))
    (tmp_path / "old.pem").write_bytes(old)
    owner = client_certificate(authority_of(SECRET), "*", datetime.now(UTC), timedelta(days=1))
    (tmp_path / "owner.pem").write_bytes(owner)
    with cluster(kafka=True, secret_file=str(tmp_path / "cluster.key"), tls_client_auth="optional") as servers:
        [kafka] = servers.kafka_servers
        with sync.connect(servers) as client:
            client.admin.create_topic("orders", partitions=1)
            client.admin.add_user("admin", "password", is_super=True)
            for user in ("billing", "stranger"):
                client.admin.add_user(user, "password")
            client.admin.grant("billing", "consume", "orders")
            client.admin.set_security_mode("on")
        issue = ["cert", "client", "--secret-file", str(tmp_path / "cluster.key"), "--servers", *servers]
        for user in ("billing", "stranger"):
            assert run([*issue, user]) == 0
            (tmp_path / f"{user}.pem").write_text(capsys.readouterr().out)
        assert (run([*issue, "*"]), run([*issue, "nobody"])) == (1, 3)
        assert "ottla user add nobody" in capsys.readouterr().err
        assert topics_seen(kafka, shown(ca, tmp_path / "billing.pem")) == ["orders"]
        assert topics_seen(kafka, shown(ca, tmp_path / "stranger.pem")) == []
        for refused in (trusting(ca), shown(ca, tmp_path / "owner.pem")):
            with Raw(kafka, refused) as raw:
                assert not raw.is_served()
        with pytest.raises((ssl.SSLError, AssertionError), match=r"expired|hung up"):
            topics_seen(kafka, shown(ca, tmp_path / "old.pem"))
        with sync.connect(servers, ca=ca, cert=tmp_path / "billing.pem") as client:
            assert [topic.name for topic in client.admin.list_topics()] == ["orders"]
            with pytest.raises(NotAuthorized):
                client.admin.delete_topic("orders")
        with pytest.raises(AuthenticationFailed), sync.connect(servers, ca=ca, cert=tmp_path / "owner.pem"):
            pass


def test_the_rules_apply_to_certificates_of_a_foreign_ca(tmp_path: Path) -> None:
    certificate, _, ca = node_files(tmp_path)
    assert ca is not None
    alice = client_certificate(authority_of(SECRET), "Alice", datetime.now(UTC), timedelta(days=1))
    (tmp_path / "alice.pem").write_bytes(alice)
    from ottla.broker.tls.client_names import client_certificates
    from ottla.broker.tls.contexts import CertificateFiles, load

    clients = client_certificates("required", "RULE:^CN=(.*)$/$1/L")
    loaded = load(CertificateFiles(certificate, None, ca), clients)
    assert (loaded.kafka.verify_mode, loaded.server.verify_mode) == (ssl.CERT_REQUIRED, ssl.CERT_OPTIONAL)
    assert clients.user_of(is_own_ca=False)({"subject": ((("commonName", "Alice"),),)}) == ("alice", None)
    with pytest.raises(ConfigError, match=r"tls\.client\.auth"):
        client_certificates("maybe", "DEFAULT")
