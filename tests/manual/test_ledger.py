"""What the guide on event sourcing says about schemas and erasure."""

import json
import os
import shlex
from contextlib import suppress
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import cluster
from tests.helpers.polling import wait_until

from .pages import ROOT, blocks_of

pytestmark = pytest.mark.slow

BLOCKS = blocks_of(ROOT / "docs/guides/event-sourcing.md")


@pytest.fixture(scope="module")
def nodes():
    with (
        cluster(nodes=3, num_partitions=1, log_cleaner_backoff_ms=100) as running,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("OTTLA_SERVERS", ",".join(running))
        follow("topic create ledger ")
        yield running


def follow(beginning):
    lines = (line for block in BLOCKS for line in block.text.replace("\\\n", "").splitlines())
    (line,) = (line for line in lines if line.startswith(f"$ ottla {beginning}"))
    assert run(shlex.split(line)[2:]) == 0


def test_an_erased_name_leaves_every_file_without_further_writes(nodes):
    def files_with(data):
        found = []
        for directory, _, names in os.walk(nodes._directory):
            for path in filter(Path.is_file, (Path(directory, name) for name in names)):
                with suppress(FileNotFoundError):
                    found += [path] * (data in path.read_bytes())
        return found

    follow("topic create customers")
    with sync.connect() as client, client.producer(key=str, value=dict) as producer:
        producer.send("customers", {"name": "Cy Stays"}, key="other")
    exec(next(block.text for block in BLOCKS if block.options.get("save") == "erase.py"), {})
    wait_until(lambda: not files_with(b"Bea Miller") and len(files_with(b"Cy Stays")) >= 3)


@pytest.mark.parametrize("topic", ["ledger", "plain"])
def test_a_schema_that_cannot_read_a_ledger_is_refused(nodes, topic, tmp_path, caplog):
    def outcome(command, *fields):
        (file := tmp_path / "paid.avsc").write_text(json.dumps({"type": "record", "name": "Paid", "fields": fields}))
        caplog.clear()
        return run(["schema", command, f"{topic}-value", str(file)]), "cannot read what version 1" in caplog.text

    currency, is_indexed = {"name": "currency", "type": "string"}, topic == "ledger"
    assert outcome("add") == outcome("add", {**currency, "default": "EUR"}) == (0, False)
    assert outcome("check", currency) == (is_indexed, False)
    if is_indexed:
        assert outcome("add", currency) == (1, False)
        assert run(["schema", "set", "ledger-value", "compatibility=BACKWARD"]) == 0
    assert outcome("add", currency) == outcome("check", currency) == (0, is_indexed)
