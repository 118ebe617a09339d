"""Everyday commands: sending whole files, one key for all lines, and reading the last records."""

import json
import urllib.request
from pathlib import Path

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster

from .commands import ottla, servers, stored

pytestmark = pytest.mark.slow

__all__ = ["servers"]


def test_a_whole_file_is_one_record_to_the_last_byte(servers: LocalCluster, tmp_path: Path) -> None:
    contents = [bytes(range(256)) * 1000, b"\xef\xbb\xbfa\r\n\r\n", b""]
    for number, content in enumerate(contents):
        (tmp_path / f"{number}.bin").write_bytes(content)
    files = [word for number in range(3) for word in ("--file", str(tmp_path / f"{number}.bin"))]
    done = ottla(servers, "produce", "files", *files, "--file", "-", "--key", "k", given=b"\0\r\n")
    assert done.returncode == 0, done.stderr
    assert stored(servers, "files") == [(b"k", content) for content in (*contents, b"\0\r\n")]


def test_what_cannot_be_sent_as_a_file_is_reported(servers: LocalCluster, tmp_path: Path) -> None:
    (tmp_path / "large.bin").write_bytes(b"x" * 2_000_000)
    large = ottla(servers, "produce", "files", "--file", str(tmp_path / "large.bin"))
    assert (large.returncode, large.stderr.count(b"large.bin: a record of ")) == (1, 1)
    missing = ottla(servers, "produce", "files", "--file", str(tmp_path / "x"))
    assert (missing.returncode, missing.stderr[:17]) == (3, b"OTTLA-NOT-FOUND: ")
    assert stored(servers, "files") == []


def test_one_key_for_all_lines(servers: LocalCluster) -> None:
    assert ottla(servers, "produce", "keyed", "--key", "süß", given=b"a\nb\n").returncode == 0
    assert (
        ottla(servers, "produce", "keyed", "--key", "k", "--json", given=b'{"key": "own", "value": "c"}').returncode
        == 0
    )
    assert stored(servers, "keyed") == [("süß".encode(), b"a"), ("süß".encode(), b"b"), (b"k", b"c")]
    assert ottla(servers, "produce", "keyed", "--key", "k", "-k", ":").returncode == 2


def test_the_last_records_come_in_the_order_of_their_times(servers: LocalCluster) -> None:
    with sync.connect(servers) as client:
        client.admin.create_topic("last", partitions=3)
        with client.producer() as producer:
            for number in range(20):
                producer.send("last", b"%d" % number, partition=number % 3, timestamp_ms=1_793_491_200_000 + number)
    for words, expected in (
        (("--from", "-5"), b"15\n16\n17\n18\n19\n"),
        (("--from=-2", "-p", "0"), b"15\n18\n"),
        (("--from", "-7", "-f", "-n", "7"), b"13\n14\n15\n16\n17\n18\n19\n"),
        (("--from", "-100", "-n", "1"), b"0\n"),
    ):
        done = ottla(servers, "consume", "last", *words)
        assert (done.returncode, done.stdout) == (0, expected), done.stderr
    refused = ottla(servers, "consume", "last", "--from", "-x")
    assert (refused.returncode, b"-N" in refused.stderr) == (2, True)


def test_nodes_that_are_not_there_lead_nothing(servers: LocalCluster) -> None:
    with sync.connect(servers) as client:
        client.admin.create_topic("placed", partitions=1)
    for command in (("move", "--to", "1,9"), ("move", "--to", "1,9", "--dry-run"), ("elect", "--unclean", "--to", "9")):
        done = ottla(servers, "partition", command[0], "placed", *command[1:])
        assert (done.returncode, done.stderr[:35]) == (3, b"OTTLA-NOT-FOUND: there is no node 9"), (
            "it says nothing else"
        )


def test_reading_begins_at_an_offset(servers: LocalCluster) -> None:
    with sync.connect(servers) as client:
        client.admin.create_topic("numbered", partitions=2)
        with client.producer() as producer:
            for number in range(15):
                producer.send("numbered", b"%d" % number, partition=0 if number < 10 else 1)
    for words, expected in (
        (("--from", "8", "-p", "0"), b"8\n9\n"),
        (("--from", "3"), b"3\n4\n5\n6\n7\n8\n9\n13\n14\n"),
        (("--from", "7"), b"7\n8\n9\n"),  # the other partition ends before
        (("--from", "8", "--to", "9"), b"8\n"),
        (("--from", "99"), b""),
    ):
        done = ottla(servers, "consume", "numbered", *words)
        assert (done.returncode, sorted(done.stdout.split())) == (0, sorted(expected.split())), done.stderr


def test_a_locale_without_umlauts_harms_no_text(servers: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}.items():
        monkeypatch.setenv(name, value)
    done = ottla(servers, "produce", "ascii", "--key", "süß", "-H", "h=größe", given="müsli".encode())
    assert done.returncode == 0, done.stderr
    assert ottla(servers, "consume", "ascii", "-o", "%k %v %h").stdout == "süß müsli h=größe\n".encode()
    refused = ottla(servers, "produce", "ascii", "--json", given="müsli".encode())
    assert "'müsli' is not JSON" in refused.stderr.decode()


def test_an_offset_that_is_deleted_means_the_first_record_after_it(servers: LocalCluster) -> None:
    with sync.connect(servers) as client:
        with client.producer() as producer:
            for number in range(10):
                producer.send("trimmed", b"%d" % number)
        client.admin.delete_records("trimmed", {0: 8})
    done = ottla(servers, "consume", "trimmed", "--from", "0")
    assert (done.returncode, done.stdout) == (0, b"8\n9\n")
    done = ottla(servers, "consume", "trimmed", "--from", "3", "-f", "-n", "2")
    assert (done.returncode, done.stdout) == (0, b"8\n9\n")
    assert b"trimmed-0 begins at offset 8: the records before it were deleted." in done.stderr
    with urllib.request.urlopen(f"http://{next(iter(servers))}/v1/topics/trimmed/records?from=0") as response:
        assert [record["offset"] for record in json.load(response)] == [8, 9]
