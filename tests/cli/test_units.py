"""Durations, sizes and nodes as people write them, in every option that accepts one."""

import json
from collections.abc import Callable

import pytest

from ottla.cli.main import run
from ottla.client.testing import LocalCluster
from ottla.common.units import DURATION, SIZE, amount, plain_setting

Shown = Callable[..., object]


@pytest.mark.parametrize(
    ("name", "written", "plain"),
    [
        ("retention.ms", "7d", "604800000"),
        ("retention.ms", "1.5h", "5400000"),
        ("retention.ms", "-1", "-1"),
        ("retention.ms", "for ever", "for ever"),
        ("offsets.retention.minutes", "7d", "10080"),
        ("segment.bytes", "1GiB", "1073741824"),
        ("max_message_bytes", "2 MB", "2000000"),
        ("log.cleaner.dedupe.buffer.size", "64mib", "67108864"),
        ("leader.replication.throttled.rate", "10MB", "10000000"),
        ("num.partitions", "7d", "7d"),
        ("cleanup.policy", "compact", "compact"),
    ],
)
def test_settings_with_units_become_plain_numbers(name: str, written: str, plain: str) -> None:
    assert plain_setting(name, written) == plain


@pytest.mark.parametrize("written", ["7y", "1x", "0.5ms"])
def test_what_is_no_whole_duration_is_refused(written: str) -> None:
    with pytest.raises(ValueError, match=f"'{written}'"):
        amount(written, DURATION)
    with pytest.raises(ValueError, match="KiB"):
        amount("1G", SIZE)


@pytest.mark.parametrize(
    ("name", "written", "said"),
    [
        ("retention.ms", "1M", "may be minutes or months; write 1m"),
        ("retention.ms", "1h30m", "such as 90m"),
        ("retention.ms", "604,800,000", "such as 90m"),
        ("retention.bytes", "1_000", "such as 64MiB"),
        ("retention.bytes", "1,5GB", "such as 64MiB"),
    ],
)
def test_amounts_that_may_mean_something_else_are_refused(name: str, written: str, said: str) -> None:
    with pytest.raises(ValueError, match=f"^'{written}' .*{said}"):
        plain_setting(name, written)


@pytest.fixture
def shown(ottla_cluster: LocalCluster, capsys: pytest.CaptureFixture[str]) -> Shown:
    """Return a function that runs a command, which must succeed, and returns its JSON, if it prints any."""

    def show(*words: str) -> object:
        assert run([*words, "--servers", ",".join(ottla_cluster)]) == 0, capsys.readouterr().err
        printed = capsys.readouterr().out
        return json.loads(printed) if "json" in words else None

    return show


@pytest.mark.slow
def test_commands_store_kafkas_plain_numbers(shown: Shown) -> None:
    shown("topic", "create", "t", "-c", "retention.ms=7d", "-c", "segment.bytes=1GiB")
    assert shown("topic", "show", "t", "-o", "json")["configs"] == {  # type: ignore[index]
        "retention.ms": "604800000",
        "segment.bytes": "1073741824",
    }
    shown("topic", "set", "t", "retention.ms=12h", "segment.bytes=")
    assert shown("topic", "show", "t", "-o", "json")["configs"] == {"retention.ms": "43200000"}  # type: ignore[index]
    shown("config", "set", "log.retention.ms=2w", "--node", "n1")
    rows = shown("config", "ls", "--node", "1", "-o", "json")
    assert [row["value"] for row in rows if row["name"] == "log.retention.ms"] == ["1209600000"]  # type: ignore[attr-defined]


def test_the_settings_of_an_unknown_node(ottla_cluster: LocalCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["config", "ls", "--node", "9", "--servers", ",".join(ottla_cluster)]) == 3
    assert capsys.readouterr().err.startswith("OTTLA-NOT-FOUND: there is no node 9. List all nodes: ottla node ls")


def test_a_node_may_be_named_as_tables_show_it(shown: Shown) -> None:
    shown("topic", "create", "t", "-p", "1")
    shown("node", "drain", "n1", "--dry-run")
    shown("partition", "move", "t", "--to", "n1", "--dry-run")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("topic set t retention.ms=7y", "'7y' has no known unit; the units of a duration are ms, s, m, h, d and w"),
        ("config set log.segment.bytes=1G", "'1G' has no known unit"),
        ("node replace x2 --by 1", "'x2' is not the number of a node, such as 2 or n2"),
        ("node drain n0", "'n0' is not the number of a node"),
        ("health -w --timeout soon", "'soon' is not a duration"),
        ("top -i 2h", "'2h' is not from 0.1 s to 1h"),
        ("bench end-to-end -t t --size 4", "--size is 4"),
        ("bench produce -t t --size 1k", "'1k' is not a size such as 1000 or 64KiB"),
    ],
)
def test_other_amounts_are_refused_with_a_message(words: str, said: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(words.split()) == 2
    assert said in capsys.readouterr().err
