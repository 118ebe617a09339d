"""A mistake in a manifest is named with its line, before any connection is opened."""

import tomllib

import pytest
from hypothesis import given, settings, strategies as st

from ottla.cli.main import run
from ottla.cli.manifest.document import as_toml

MISTAKES = {
    '[topics.a]\n\nretension.ms = "1d"': ':3: topics.a."retension.ms": unknown key; did you mean retention.ms?',
    '[topics.a]\n"retention.ms" = "1M"': ":2: topics.a.\"retention.ms\": '1M' may be minutes",
    '[topics.a]\n"retention.ms" = 1\nretention.ms = 2': "given twice",
    "[topics.a]\nretention.ms = 7d": "line 2",
    '[topics.a]\nretention.ms = ""': "is a whole number",
    "[topics.a]\npartitions = true": ":2: topics.a.partitions: this must be a whole number",
    "[topics.a]\npartitions = 0": "at least 1",
    '[topics.a]\nmirror.writer = "m"': "other commands manage",
    "[topics.a.config]\nretention.ms = 1": "directly into [topics.a]",
    "[topics.pay.orders]": '[topics."pay.orders"]',
    "[topics.pay.eu]\npartitions = 1": '[topics."pay.eu"]',
    '[topics."a b"]': "a topic name consists",
    "#\n[topic.a]": ":2: topic: unknown key; did you mean topics?",
    '[[topics]]\nname = "a"': "[topics.NAME]",
    "[topics]\na = 3": ":2: topics.a: this must be a table",
    "[queues.a]\nattempts = 0": ":2: queues.a.attempts",
    '[users.a]\npassword = "hunter2hunter2"': ":2: users.a.password",
    '[users."*"]\npassword_env = "A"': ":1: users",
    '[teams.pay]\nmembers = ["a"]': "may cover other teams",
    '[[acls]]\nwho = "a"\nallow = "produce"\nresources = [\n"a",\n]\n[[acls]]\nwho = 1': ":8: acls.who",
    '[[quotas]]\nuser = "a"\nproduce = "fast"': ":3: quotas.produce",
    '[[quotas]]\nip = "::1"\n[[quotas]]\nip = "0::1"': ":3: quotas: an earlier quota",
    "[schemas.a]\ntext = '''\n[schemas.b]\n'''\n[schemas.b]\nfile = 'os:sep'": ":5: schemas.b: /",
}


@pytest.fixture(autouse=True)
def _without_cluster(monkeypatch):
    monkeypatch.setattr("ottla.cli.manifest.run.with_client", lambda *_: pytest.fail("the file was accepted"))


@pytest.mark.parametrize(("text", "message"), MISTAKES.items(), ids=range(len(MISTAKES)))
def test_a_mistake_is_named_with_its_place(tmp_path, capsys, text, message):
    (path := tmp_path / "f.toml").write_text(text)
    assert run(["apply", str(path)]) == 2
    assert message in (said := capsys.readouterr().err)
    assert "hunter2" not in said


@pytest.mark.parametrize("prefix", ["", "*", " ", "--dry-run"])
def test_pruning_needs_a_prefix(tmp_path, prefix):
    (path := tmp_path / "f.toml").write_text("[topics]")
    assert run(["apply", str(path), "--prune", prefix]) == 2


@settings(max_examples=30)
@given(st.text(), st.text() | st.text("'\"\\\n\r\x7f"))
def test_any_text_is_written_as_toml(name, text):
    values = {name: text + "\n", name + "2": [text], name + "3": {name: text}}
    assert tomllib.loads(as_toml([(("users", name), values)])) == {"users": {name: values}}
