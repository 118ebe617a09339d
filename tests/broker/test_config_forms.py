"""ottla.toml in any form in which an editor saves it has the same settings, or is refused with its name and line."""

from pathlib import Path

import pytest

from ottla.broker.config import load_settings
from ottla.cli.main import run

pytestmark = pytest.mark.slow

CLEAN = '# süß\nnum.partitions = 12\nrack = "größe"\nlog.retention.check.interval.ms = 5000\n'
FORMS = {
    "byte-order mark": CLEAN.encode("utf-8-sig"),
    "CRLF": CLEAN.replace("\n", "\r\n").encode(),
    "CR": CLEAN.replace("\n", "\r").encode(),
    "no newline at the end": CLEAN.rstrip().encode("utf-8-sig"),
}


def shown(path: Path, capsys: pytest.CaptureFixture[str]) -> str:
    assert run(["config", "show", "--config", str(path), "-o", "json"]) == 0
    return capsys.readouterr().out


@pytest.mark.parametrize("form", FORMS)
def test_settings_do_not_depend_on_the_form_of_the_file(
    form: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "ottla.toml"
    path.write_text(CLEAN)
    clean = shown(path, capsys)
    assert '"value": 12' in clean
    path.write_bytes(FORMS[form])
    assert shown(path, capsys) == clean


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (CLEAN.encode("latin-1"), "line 1 is not UTF-8; save the text as UTF-8."),
        (CLEAN.encode("utf-16"), "line 1 is not UTF-8; save the text as UTF-8."),
        (CLEAN.encode("utf-16-le"), "line 1 has a zero byte"),
        (b"rack = 'a'\nnum.partitions = \xe2\x80\x9c12\xe2\x80\x9d\n", "line 2"),
    ],
)
def test_a_file_that_cannot_be_read_is_named_with_its_line(
    content: bytes, message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "ottla.toml"
    path.write_bytes(content)
    assert run(["config", "lint", str(path)]) == 1
    error = capsys.readouterr().err
    assert error.startswith(f"OTTLA-CONFIG: {path} is not TOML: ")
    assert message in error


@pytest.mark.parametrize(
    "line",
    ["kafka = off", "http = 127.0.0.1:7080", "rack = \u201ca\u201d", "insecure = True", "drain.timeout.ms = 30s"],
)
def test_text_without_quotes_is_quoted_with_the_remedy(
    line: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "ottla.toml"
    path.write_text(f"num.partitions = 12\n{line}\n")
    assert run(["config", "lint", str(path)]) == 1
    error = capsys.readouterr().err
    assert f": {line!r}. Write text in straight quotes" in error


def test_a_space_that_nobody_sees_is_shown(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "ottla.toml"
    path.write_text("rack =\xa0'a'\n")
    assert run(["config", "lint", str(path)]) == 1
    assert "rack =\\xa0" in capsys.readouterr().err


def test_a_list_is_the_same_as_a_text_with_commas() -> None:
    listed = b'join = ["a:7080", "b:7080"]\n"log.dirs" = ["/a", "/b"]\n'
    assert load_settings({}, file=listed) == load_settings({"join": "a:7080,b:7080", "log.dirs": "/a,/b"})


def test_a_tilde_in_a_path_is_the_home_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/ada")
    given = {"data": "~/ottla", "log.dirs": "~/a,/b,~/c", "secret.file": "~/key", "rack": "~"}
    settings = load_settings(given)
    assert (settings.data, settings.log_dirs) == ("/home/ada/ottla", "/home/ada/a,/b,/home/ada/c")
    assert (settings.secret_file, settings.rack) == ("/home/ada/key", "~")
    Path("~", "ottla").mkdir(parents=True)
    assert load_settings(given).data == "~/ottla"


def test_durations_and_sizes_may_have_units(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "ottla.toml"
    path.write_text("log.scrub.interval.ms = 604800000\ndisk.reserve.bytes = 1073741824\n")
    plain = shown(path, capsys)
    path.write_text('log.scrub.interval.ms = "7d"\ndisk.reserve.bytes = "1GiB"\n')
    assert shown(path, capsys) == plain
    path.write_text('log.scrub.interval.ms = "7y"\n')
    assert run(["config", "lint", str(path)]) == 1
    assert "log.scrub.interval.ms: '7y' has no known unit" in capsys.readouterr().err
