"""Commands and programs act on the cluster that a person has chosen, and otherwise on the default address."""

import os

import pytest

from ottla.cli.cluster.dev import servers_option
from ottla.cli.cluster.dev_state import new_state
from ottla.cli.target import DEFAULT_SERVERS, unreachable_hint
from ottla.client import sync
from ottla.client.cluster.connect_options import default_servers
from ottla.client.cluster.login import VARIABLE, SavedLogin, current_cluster, save_login
from ottla.client.testing import cluster
from tests.cli.terminal import ottla


@pytest.fixture(autouse=True)
def _isolated(tmp_path, monkeypatch):
    """`topic ls` prints its servers instead of connecting to them."""
    monkeypatch.setenv(VARIABLE, str(tmp_path / "logins.json"))
    monkeypatch.delenv("OTTLA_SERVERS", raising=False)
    monkeypatch.setattr("ottla.cli.manage.topics.list_all", lambda servers, *_: print(servers, end=""))


def test_the_option_precedes_the_variable_and_that_the_choice(monkeypatch):
    assert ottla("topic ls") == default_servers() == DEFAULT_SERVERS
    ottla("use a,b:1")
    assert ottla("topic ls") == ottla("use").strip() == default_servers() == "a:7080,b:1"
    assert ottla(f"topic ls --servers {DEFAULT_SERVERS}") == DEFAULT_SERVERS
    monkeypatch.setenv("OTTLA_SERVERS", DEFAULT_SERVERS)
    assert ottla("topic ls") == default_servers() == DEFAULT_SERVERS
    assert "OTTLA_SERVERS" in ottla("use c")
    monkeypatch.delenv("OTTLA_SERVERS")
    ottla("use http://a", code=1)
    ottla("use a --none", code=2)
    assert "current cluster" in unreachable_hint(ottla("topic ls"))
    ottla("use --none")
    assert ottla("topic ls") == DEFAULT_SERVERS


def test_a_login_is_named_but_not_chosen():
    save_login(SavedLogin(("a:7080", "b:7080"), "system", "token"))
    assert ottla("topic ls").endswith(f"ottla use a:7080\n{DEFAULT_SERVERS}")
    assert "ottla use a:7080" in unreachable_hint(DEFAULT_SERVERS)
    assert ottla("topic ls --servers c") == "c"
    ottla("use b")
    assert ottla("topic ls") == "b:7080,a:7080"


def test_a_damaged_choice_does_not_lead_to_another_cluster(tmp_path):
    (tmp_path / "logins.json.current").write_bytes(b"\xff")
    assert "ottla use" in ottla("topic ls", code=1)
    ottla("use --none")
    assert ottla("topic ls") == DEFAULT_SERVERS


def test_dev_suggests_no_command_that_acts_on_another_cluster(capsys):
    assert servers_option(new_state([7080])) == ""
    ottla("use a")
    assert servers_option(new_state([7080])) == f" --servers {DEFAULT_SERVERS}"
    assert "current cluster, a:7080" in capsys.readouterr().err


@pytest.mark.slow
def test_only_a_person_chooses_at_a_login(tmp_path, monkeypatch):
    (key := tmp_path / "key").write_text(secret := "0123456789abcdef" * 2)
    key.chmod(0o600)
    with cluster(secret_file=str(key)) as running, sync.connect(running) as client:
        client.admin.add_user("ann", secret, is_super=True)
        [address] = running.servers
        del os.environ["OTTLA_SERVERS"]  # the test cluster has set it
        monkeypatch.setattr("typer.prompt", lambda *_, **__: "ann")
        login = f"login {address} --password-file {key}"
        for options, answers in ((" --user ann -y", None), (" --user ann", ""), (" -y", ""), ("", "n")):
            assert f"ottla use {address}" in ottla(login + options, answers)
            assert current_cluster() is None
        for options, answers in ((" --user ann --use", None), ("", "y")):
            ottla("use --none")
            ottla(login + options, answers)
            assert ottla("topic ls") == default_servers() == address
        ottla("topic create chosen")
        with sync.connect() as program:
            assert program.admin.describe_topic("chosen")
        assert "still the current cluster" in ottla("logout")
