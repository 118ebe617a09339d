"""`ottla user` and `ottla acl` on a real node."""

import io
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.cli.security.admin import NOT_CHECKED
from ottla.client import ConfigError, sync
from ottla.client.testing import LocalCluster, cluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster() as running:
        yield running


class Shell:
    """The command line against one cluster. Each success must include the note that permissions do not count."""

    def __init__(self, servers: LocalCluster, capsys: pytest.CaptureFixture[str]) -> None:
        self._servers = servers
        self._capsys = capsys

    def __call__(self, words: str, code: int = 0) -> tuple[str, str]:
        assert run([*words.split(), "--servers", *self._servers]) == code, self._capsys.readouterr()
        out, err = self._capsys.readouterr()
        assert err.count(NOT_CHECKED) == (not words.startswith("quota")), err
        return out, err

    def refused(self, words: str, code: int) -> str:
        """Run a command that must fail with this code, and return its message."""
        assert run([*words.split(), "--servers", *self._servers]) == code
        return self._capsys.readouterr().err


@pytest.fixture
def ottla(servers: LocalCluster, capsys: pytest.CaptureFixture[str]) -> Shell:
    return Shell(servers, capsys)


def test_a_user_is_added_shown_changed_and_removed(ottla: Shell, servers: LocalCluster, tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_bytes("pässword\r\n".encode())
    assert "Added user billing." in ottla(f"user add billing --password-file {file}")[1]
    made, reported = ottla("user add admin --super --generate")
    assert len(made.strip()) == 22
    assert made.strip() not in reported
    assert [row["user"] for row in json.loads(ottla("user ls -o json")[0])] == ["admin", "billing"]
    ottla("acl grant billing consume orders -g billing")
    shown = json.loads(ottla("user show billing -o json")[0])
    assert (shown["super"], [acl["resource"] for acl in shown["acls"]]) == (False, ["group:billing", "topic:orders"])
    assert "topic:orders" in ottla("user show billing")[0]
    ottla("user passwd billing --generate")
    assert "Removed user billing." in ottla("user rm billing -y")[1]
    for words in ("user rm billing -y", "user show billing", "user passwd billing --generate", "acl revoke billing -y"):
        assert "OTTLA-NOT-FOUND" in ottla.refused(words, 3)


def test_a_password_is_asked_for_only_at_a_terminal(
    ottla: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "password"
    file.write_text("one\ntwo\n")
    monkeypatch.setattr("sys.stdin", io.StringIO("secret\nsecret\n"))
    assert "--password-file or --generate" in ottla.refused("user add x", 2)
    assert "must have one line" in ottla.refused(f"user add x --password-file {file}", 2)
    assert "exclude each other" in ottla.refused(f"user add x --generate --password-file {file}", 2)
    assert "cannot be read" in ottla.refused(f"user add x --password-file {file}2", 3)
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    responses = iter(("long secret", "other", "long secret", "long secret"))
    monkeypatch.setattr("getpass.getpass", lambda *_, **__: next(responses))
    ottla("user add asked")
    assert next(responses, None) is None
    ottla("user rm asked -y")


def test_permissions_are_granted_tested_and_revoked(ottla: Shell, servers: LocalCluster) -> None:
    granted = json.loads(ottla("acl grant shop produce orders logs-* -o json")[0])
    assert [(row["operation"], row["resource"]) for row in granted] == [
        ("write", "topic:orders"),
        ("create", "topic:orders"),
        ("write", "topic:logs-*"),
        ("create", "topic:logs-*"),
    ]
    ottla("acl grant shop write topic:logs-secret --deny --host 10.0.0.1")
    out, _ = ottla("acl test shop write topic:logs-secret")
    assert out.startswith("allowed\n")
    assert "topic:logs-*" in out
    out, _ = ottla("acl test shop write topic:logs-secret --host 10.0.0.1", 1)
    assert out.startswith("denied\n")
    assert "No entry allows it." in ottla("acl test shop read topic:orders", 1)[1]
    tested = json.loads(ottla("acl test shop write topic:logs-secret --host 10.0.0.1 -o json", 1)[0])
    assert (tested["allowed"], tested["entry"]["permission"]) == (False, "deny")
    assert len(json.loads(ottla("acl ls --for shop -o json")[0])) == 5
    assert len(json.loads(ottla("acl revoke shop produce orders -o json")[0])) == 2
    assert len(json.loads(ottla("acl revoke shop -y -o json")[0])) == 3
    assert json.loads(ottla("acl grant Role:dev read topic:orders -o json")[0])[0]["principal"] == "Role:dev"
    assert ottla("acl test Role:dev read topic:orders")[0].startswith("allowed\n")
    ottla("acl test dev read topic:orders", 1)
    ottla("acl revoke Role:dev -y")
    with sync.connect(servers) as client:
        assert client.admin.list_acls() == ()


def test_a_topic_that_cannot_exist_gets_no_permissions(ottla: Shell) -> None:
    for words in ("acl grant shop produce orders,payments", "acl grant shop read topic:a/b"):
        assert "cannot be the name of a topic" in ottla.refused(words, 1)
    assert "one after the other" in ottla.refused("acl grant shop produce,consume orders", 1)
    ottla("acl grant shop consume * a.b_c-* -g any/group")
    ottla("acl revoke shop -y")


@pytest.mark.parametrize("option", ["--host 10.0.0.1", "--deny", "-g billing"])
def test_a_narrowed_revocation_does_not_remove_everything(ottla: Shell, option: str) -> None:
    assert "WHAT" in ottla.refused(f"acl revoke shop {option} -y", 2)


@pytest.mark.parametrize("narrowed", [{"host": "10.0.0.1"}, {"deny": True}, {"groups": "g"}, {"resources": "t"}])
def test_the_sdk_refuses_a_narrowed_revocation_of_everything(servers: LocalCluster, narrowed: dict) -> None:
    with sync.connect(servers) as client, pytest.raises(ConfigError, match="operations"):
        client.admin.revoke("shop", **narrowed)


def test_names_with_spaces_are_quoted_in_advice(servers: LocalCluster, capsys: pytest.CaptureFixture[str]) -> None:
    to = ["--servers", *servers]
    assert run(["acl", "revoke", "a b", "-y", *to]) == 3
    assert "ottla acl ls --for 'a b'" in capsys.readouterr().err
    assert run(["user", "add", "a b", "--generate", *to]) == run(["acl", "grant", "a b", "consume", "t", *to]) == 0
    assert run(["user", "passwd", "a b", "--generate", "--keep-old", *to]) == 0
    assert "ottla user passwd 'a b' --drop-old" in capsys.readouterr().err
    assert run(["user", "rm", "a b", "-y", *to]) == 0


def test_a_missing_token_is_looked_up_among_the_tokens(ottla: Shell) -> None:
    assert "ottla token ls" in ottla.refused("token rm 59c79edb6661", 3)


def test_options_are_named_as_they_were_typed(
    ottla: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    missing = tmp_path / "missing"
    for words, problem in (
        (f"topic ls --user a --password-file {missing}", f"--password-file: {missing} cannot be read"),
        ("topic ls --user a", "Name a file with it: --password-file"),
        (f"topic ls --token-file {missing}", "--token-file: "),
        (f"topic ls --cert {missing}", "Name the file of the CA: --ca"),
    ):
        reported = ottla.refused(words, 1)
        assert problem in reported
        assert "OTTLA_" not in reported
    assert "--user NAME" in ottla.refused(f"topic ls --password-file {missing}", 2)
    monkeypatch.setenv("OTTLA_TOKEN_FILE", str(missing))
    assert f"OTTLA_TOKEN_FILE: {missing}" in ottla.refused("topic ls", 1)
    for words in ("login", "token add", "cert client"):
        run([*words.split(), "--help"])
        assert "d]" in capsys.readouterr().out, "the default is in days"


def test_quotas_are_set_listed_and_removed(ottla: Shell) -> None:
    ottla("quota set --user ci produce=10MB consume=50MiB requests=50%")
    ottla("quota set --user * --client app mutations=5")
    ottla("quota set --ip 10.0.0.8 connections=2.5")
    rows = json.loads(ottla("quota ls -o json")[0])
    assert [{name: value for name, value in row.items() if value is not None} for row in rows] == [
        {"user": "*", "client": "app", "mutations": 5},
        {"ip": "10.0.0.8", "connections": 2.5},
        {"user": "ci", "produce": 10_000_000, "consume": 52_428_800, "requests": 50},
    ]
    ottla("quota unset --user ci produce")
    assert "no such quota" in ottla.refused("quota unset --user ci produce", 3)
    assert "52428800" in ottla("quota ls")[0]
    ottla("quota unset --user ci")
    ottla("quota unset --user * --client app")
    ottla("quota unset --ip 10.0.0.8")
    assert json.loads(ottla("quota ls -o json")[0]) == []
    for words, code, problem in (
        ("quota unset --user ci", 3, "there was no such quota"),
        ("quota set --user ci produce", 2, "is not a quota"),
        ("quota set --user ci produce=fast", 2, "produce=10MB"),
        ("quota set --user ci speed=1", 1, "produce, consume"),
        ("quota set --user ci produce=0", 1, "above 0"),
        ("quota set produce=1", 1, "a quota is for"),
        ("quota set --ip nowhere connections=1", 1, "not a valid IP"),
    ):
        assert problem in ottla.refused(words, code)
