"""`ottla connect` copies files through a topic into other files, and explains mistakes in the configuration."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import wait_until
from tools import connector_settings

pytestmark = pytest.mark.slow

CONFIGURATION = """
[logs]
use = "files-source"
files = "{directory}/in/*.log"
topic = "lines"
transforms = "shout:shout"

[copies]
use = "files-sink"
topics = ["lines"]
directory = "{directory}/out"
suffix = "txt"
"""


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


@pytest.fixture
def configuration(tmp_path: Path) -> Path:
    (tmp_path / "shout.py").write_text(
        "def shout(record):\n    record.value = record.value.upper()\n    return record\n"
    )
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "a.log").write_text("one\ntwo\n")
    path = tmp_path / "files.toml"
    path.write_text(CONFIGURATION.format(directory=tmp_path))
    return path


def start(configuration: Path, servers: LocalCluster) -> "subprocess.Popen[str]":
    command = [sys.executable, "-m", "ottla.cli.main", "connect", "run", str(configuration)]
    return subprocess.Popen([*command, "--servers", ",".join(servers)], stderr=subprocess.PIPE, text=True)


def wait_for(path: Path, text: str) -> None:
    wait_until(lambda: path.read_text() if path.exists() else None, accept=lambda found: found == text)


@pytest.mark.smoke
@pytest.mark.real_executable
def test_files_are_copied_through_a_topic_though_the_process_dies(
    servers: LocalCluster, configuration: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["connect", "try", str(configuration), "--servers", ",".join(servers)]) == 0
    assert "lines - ONE\nlines - TWO\n" in capsys.readouterr().out
    copy = configuration.parent / "out" / "lines-0.txt"
    text = "ONE\nTWO\n"
    for number in range(2):
        process = start(configuration, servers)
        try:
            wait_for(copy, text)
            with (configuration.parent / "in" / "a.log").open("a") as file:
                file.write(f"line {number}\n")
            text += f"LINE {number}\n"
            wait_for(copy, text)
        finally:
            process.send_signal(signal.SIGTERM if number else signal.SIGKILL)
            process.communicate(timeout=30)


def test_a_record_that_is_too_large_becomes_a_dead_letter(servers: LocalCluster, configuration: Path) -> None:
    configuration.write_text(
        CONFIGURATION.format(directory=configuration.parent).replace("lines", "large").replace("[logs]", "[large]")
    )
    (configuration.parent / "in" / "a.log").write_text("one\n" + "x" * 2_000_000 + "\ntwo\n")
    process = start(configuration, servers)
    try:
        wait_for(configuration.parent / "out" / "large-0.txt", "ONE\nTWO\n")
        with sync.connect(servers.servers) as client, client.consumer("dlq.connect-large") as consumer:
            dead_letter = next(iter(consumer))
    finally:
        process.terminate()
        process.communicate(timeout=30)
    assert dead_letter.value == b"X" * 2_000_000
    output = {name.removeprefix("__connect.errors."): value for name, value in dead_letter.headers}
    assert output["exception.message"] == b"the record has 2000000 bytes, and large has max.message.bytes=1048588"
    assert output["source.unit"]


def offsets(name: str, servers: LocalCluster, *options: str) -> int:
    return run(["connect", "offsets", name, *options, "--servers", ",".join(servers)])


def test_a_source_that_was_reset_starts_from_scratch(
    servers: LocalCluster, configuration: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = CONFIGURATION.format(directory=configuration.parent).replace("lines", "again")
    configuration.write_text(text.replace("[logs]", '["löwe"]').replace("[copies]", "[again]"))
    copy = configuration.parent / "out" / "again-0.txt"
    former = start(configuration, servers)
    try:
        wait_for(copy, "ONE\nTWO\n")
        assert offsets("löwe", servers) == 0
        assert '"byte":8' in capsys.readouterr().out
        assert offsets("löwe", servers, "--reset", "--yes") == 0
        assert "Forgot 1 position. löwe starts from the beginning" in capsys.readouterr().err
        with (configuration.parent / "in" / "a.log").open("a") as file:
            file.write("three\n")
        assert former.stderr is not None
        for line in former.stderr:  # its knowledge of its position does not count any more
            if "löwe has stopped: another process runs this source now, or its offsets were reset." in line:
                break
    finally:
        former.terminate()
        former.communicate(timeout=30)
    process = start(configuration, servers)
    try:
        wait_for(copy, "ONE\nTWO\nONE\nTWO\nTHREE\n")
    finally:
        process.terminate()
        process.communicate(timeout=30)
    for name in ("lö", "again"):  # the beginning of a name, and a sink
        assert offsets(name, servers, "--reset", "--yes") != 0
        assert f"no source {name} has stored a position" in capsys.readouterr().err


def test_the_settings_of_connectors_are_listed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "own_connector.py").write_text(
        "from ottla.connect import Source\n\nclass Own(Source):\n"
        '    place: str\n    """Where it is."""\n    often: bool = False\n    _hidden: int = 0\n'
    )
    assert run(["connect", "settings", "own_connector:Own", "-o", "json"]) == 0
    found = [list(row.values())[1:] for row in json.loads(capsys.readouterr().out)]
    assert found == [["place", "text", "(required)", "Where it is."], ["often", "true or false", "false", ""]]
    assert run(["connect", "settings", "none"]) != 0
    assert "there is no connector none. There are dlt-sink" in capsys.readouterr().err


def test_a_system_that_does_not_respond_is_explained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PLACE_OF_TEST", "me:secret@db")
    (tmp_path / "far_connector.py").write_text(
        "from ottla.connect import Source\n\nclass Far(Source):\n    place: str\n\n"
        "    async def open(self):\n        raise ConnectionError(f'{self.place} refuses the connection')\n"
    )
    file = tmp_path / "far.toml"
    file.write_text('[far]\nuse = "far_connector:Far"\nplace = "${env:PLACE_OF_TEST}"\n')
    assert run(["connect", "try", str(file), "--servers", "127.0.0.1:1"]) != 0
    assert "far failed: ConnectionError: *** refuses the connection" in capsys.readouterr().err


def test_the_page_of_settings_is_that_of_the_source() -> None:
    pytest.importorskip("psycopg")
    assert connector_settings.PAGE.read_text() == connector_settings.page(), (
        "python -m tools.connector_settings --write"
    )


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "has no connectors"),
        ("[a]\n", "[a]: use is missing"),
        ('[a]\nuse = "nope"', "there is no connector nope"),
        ('[a]\nuse = "files-source"\ntopic = "t"\nfile = "x"', "has no setting file. Did you mean files?"),
        ('[a]\nuse = "files-source"\ntopic = "t"', "needs the setting files"),
        ('[a]\nuse = "files-source"\ntopic = "t"\nfiles = "x"\nformat = "xml"', "Give one of auto, lines, json, csv"),
        ('[a]\nuse = "files-source"\ntopic = "t"\nfiles = []', "files is empty"),
        ('[a]\nuse = "files-source"\ntopic = "t"\nfiles = "x"\nencoding = "utf-9"', "there is no encoding utf-9"),
        ('[a]\nuse = "files-source"\ntopic = "t"\nfiles = "/tmp"', "/tmp is a directory. Name its files: /tmp/*"),
        ('[a]\nuse = "files-source"\ntopic = "a b"\nfiles = "wrong.toml"', "the name of a topic is wrong"),
        ('[a]\nuse = "files-sink"\ndirectory = "d"\ntopic = "t"', "has no setting topic. Did you mean topics?"),
        ("[a]\nuse = files-sink", 'Write texts and lists as TOML has them: use = "files-source"'),
        ('[a]\nuse = "files-sink"\ndirectory = "d"', "a sink needs topics"),
        ('[a]\nuse = "os:path"', "os:path is no connector"),
        ("[a\n", "Expected ']'"),
        ("use = 1", "use is outside of a connector"),
    ],
)
def test_mistakes_in_the_file_are_named(
    text: str,
    said: str,
    servers: LocalCluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    path = tmp_path / "wrong.toml"
    path.write_text(text)
    assert run(["connect", "run", str(path), "--servers", ",".join(servers)]) != 0
    assert said in capsys.readouterr().err
    assert run(["connect", "run", str(tmp_path / "missing.toml")]) != 0
    assert "cannot be read: No such file" in capsys.readouterr().err


def test_a_missing_library_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch) -> None:
    for name in [name for name in sys.modules if name.startswith("ottla.connect.connectors.postgres")]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "psycopg", None)
    assert run(["connect", "settings"]) == 0
    listed = capsys.readouterr()
    assert "files-source" in listed.out
    assert f"postgres-source is left out. Install it: {sys.executable} -m pip install 'psycopg[binary]>=" in listed.err
    path = tmp_path / "shop.toml"
    path.write_text('[shop]\nuse = "postgres-source"\n')
    assert run(["connect", "run", str(path)]) != 0
    assert "pip install 'psycopg[binary]>=" in capsys.readouterr().err
