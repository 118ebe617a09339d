"""The cluster's own CA, which all nodes derive from the secret, and the certificates that it issues."""

import hashlib
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from ottla.broker.tls.authority import ShortSecret, authority_of, client_certificate, node_certificate
from ottla.broker.tls.certificates import RENEWED_MS, ConfiguredFiles, OwnCertificate, names_of_this_machine
from ottla.broker.tls.contexts import BadCertificate, CertificateFiles, client_context, load
from ottla.broker.tls.issue import CertificateRequest, NotIssued, issue

pytestmark = pytest.mark.slow

SECRET = b"0123456789abcdef0123456789abcdef"
URI = "urn:ottla:cluster:node:1"


def test_every_node_of_every_release_derives_the_same_ca() -> None:
    """Nodes of two releases must recognize each other, so the CA of this secret never changes."""
    assert authority_of(SECRET).pem == authority_of(SECRET).pem
    digest = hashlib.sha256(authority_of(SECRET).pem).hexdigest()
    assert digest == "522e4b7bb9067f88a000575690c6e79e55550bc488ec82e6152156baab1a2391"
    assert authority_of(SECRET + b"!").pem != authority_of(SECRET).pem


def test_a_secret_that_can_be_guessed_gets_no_ca() -> None:
    with pytest.raises(ShortSecret, match="31 bytes; a CA needs 32"):
        authority_of(SECRET[1:])


def stored(directory: Path, content: bytes, name: str = "node.pem") -> Path:
    path = directory / name
    path.write_bytes(content)
    return path


def files(directory: Path, content: bytes) -> CertificateFiles:
    ca = stored(directory, authority_of(SECRET).pem, "ca.pem")
    return CertificateFiles(stored(directory, content), None, ca)


def test_a_certificate_has_the_names_of_its_node(tmp_path: Path) -> None:
    now = datetime.now(UTC)
    names = ["a.example", "10.0.0.1", "::1", "bücher.example", "not a\nname" * 50]
    loaded = load(files(tmp_path, node_certificate(authority_of(SECRET), "node 1", names, URI, now)))
    assert set(loaded.names) == {"a.example", "10.0.0.1", "0:0:0:0:0:0:0:1", "xn--bcher-kva.example"}
    assert loaded.expires_ms == int((now + timedelta(days=90)).timestamp()) * 1000


def test_bad_files_are_refused_and_the_reason_is_named(tmp_path: Path) -> None:
    authority, now = authority_of(SECRET), datetime.now(UTC)
    good = node_certificate(authority, "node 1", ["localhost"], URI, now)
    other = node_certificate(authority, "node 2", ["localhost"], URI, now)
    key, certificate = good.split(b"-----END PRIVATE KEY-----\n")
    old = node_certificate(authority, "node 1", ["localhost"], URI, now - timedelta(days=91))
    stranger = node_certificate(authority_of(SECRET * 2), "node 1", ["localhost"], URI, now)
    client = client_certificate(authority, "alice", now, timedelta(days=1))
    for content, reason in [
        (old, "expired"),
        (stranger, "issuer"),
        (client, "purpose"),
        (good[:-100], "cannot be read"),
        (b"", "cannot be read"),
        (other.split(b"-----END PRIVATE KEY-----\n")[0] + b"-----END PRIVATE KEY-----\n" + certificate, "not belong"),
    ]:
        with pytest.raises(BadCertificate, match=reason):
            load(files(tmp_path, content))
    with pytest.raises(BadCertificate, match="No such file"):
        load(CertificateFiles(tmp_path / "missing", None, None))
    with pytest.raises(BadCertificate, match="no certificate of a CA"):
        client_context(stored(tmp_path, key))


def test_a_node_makes_a_certificate_once_and_renews_it_after_60_days(tmp_path: Path) -> None:
    directory = tmp_path / "tls"
    begun_ms = int(datetime.now(UTC).timestamp() * 1000)
    clock = [begun_ms]

    def source(secret: bytes = SECRET, *names: str) -> OwnCertificate:
        return OwnCertificate(directory, secret, "node 1", URI, ["localhost", *names], lambda: clock[0])

    first = source().load()
    assert {path.name: path.stat().st_mode & 0o777 for path in directory.iterdir()} == {
        "ca.pem": 0o600,
        "node.pem": 0o600,
    }
    assert directory.stat().st_mode & 0o777 == 0o700
    assert (directory / "ca.pem").read_bytes() == authority_of(SECRET).pem
    again = source()
    assert again.load().server.certificate == first.server.certificate
    clock[0] = first.expires_ms - RENEWED_MS - 1
    assert not again.has_update(first)
    clock[0] += 1
    assert again.has_update(first)
    assert again.load().server.certificate != first.server.certificate
    assert not again.has_update(first), "it does not try again at once"
    clock[0] = begun_ms
    named = source(SECRET, "a.example").load()
    assert "a.example" in named.names
    assert source(SECRET * 2, "a.example").load().server.certificate != named.server.certificate
    assert (directory / "ca.pem").read_bytes() == authority_of(SECRET * 2).pem


def test_a_node_replaces_a_certificate_from_the_future_unless_its_own_clock_is_wrong(tmp_path: Path) -> None:
    clock, is_wrong = [int(datetime.now(UTC).timestamp() * 1000)], [False]
    source = OwnCertificate(
        tmp_path, SECRET, "node 1", URI, ["h"], lambda: clock[0], is_clock_wrong=lambda: is_wrong[0]
    )
    loaded = source.load()
    clock[0] -= 365 * 86_400_000
    assert not source.has_update(loaded), "it is still valid"
    clock[0] = loaded.begins_ms - 1
    assert source.has_update(loaded)
    is_wrong[0] = True
    assert not source.has_update(loaded)


def test_given_files_that_are_not_yet_valid_are_read_again(tmp_path: Path) -> None:
    later = datetime.now(UTC) + timedelta(days=1000)
    given = ConfiguredFiles(files(tmp_path, node_certificate(authority_of(SECRET), "n", ["h"], URI, later)))
    with pytest.raises(BadCertificate, match="not yet valid"):
        given.load()
    assert given.has_update(None)


def test_the_process_that_creates_certificates_reports_why_it_cannot(tmp_path: Path) -> None:
    with pytest.raises(NotIssued, match="a CA needs 32"):
        issue(CertificateRequest(b"short", None, str(tmp_path), "node", [], URI), "")
    assert "short" not in repr(CertificateRequest(b"short", None, str(tmp_path), "node", [], URI))


def test_given_files_have_news_when_they_change(tmp_path: Path) -> None:
    given = ConfiguredFiles(files(tmp_path, node_certificate(authority_of(SECRET), "n", ["h"], URI, datetime.now(UTC))))
    loaded = given.load()
    assert not given.has_update(loaded)
    (tmp_path / "node.pem").write_bytes(b"half")
    assert given.has_update(loaded)
    with pytest.raises(BadCertificate):
        given.load()
    assert not given.has_update(loaded), "a bad file is refused once"
    (tmp_path / "node.pem").unlink()
    assert given.has_update(loaded)


def test_the_machine_knows_its_names() -> None:
    assert {"localhost", "127.0.0.1", "::1", os.uname().nodename} <= names_of_this_machine()
