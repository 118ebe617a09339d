import json

import pytest
import yaml

from ottla.cli.cluster.status import NODE_COLUMNS, SPARE_COLUMNS
from ottla.cli.output import Output, plain, show_rows, show_table
from ottla.cli.yaml_text import yaml_text
from ottla.common.messages import counted, eprint, show_bytes

ROWS = [
    {"name": "a", "isr": [1, 2], "size": 3, "extra": None},
    {"name": "b" * 200, "isr": [], "size": None, "extra": 1},
]


def test_a_table_has_a_line_per_row_and_never_wraps(capsys: pytest.CaptureFixture[str]) -> None:
    show_rows(ROWS, ("name", "isr", "size"), Output.table)
    heading, first, second = capsys.readouterr().out.splitlines()
    assert heading.split() == ["NAME", "ISR", "SIZE"]
    assert first.split() == ["a", "1,2", "3"]
    assert second.split() == ["b" * 200, "-", "-"]


def test_json_holds_every_field(capsys: pytest.CaptureFixture[str]) -> None:
    show_rows(ROWS, ("name",), Output.json)
    assert json.loads(capsys.readouterr().out) == ROWS


def test_yaml(capsys: pytest.CaptureFixture[str]) -> None:
    show_rows(ROWS[:1], ("name",), Output.yaml)
    assert capsys.readouterr().out == "- name: a\n  isr:\n  - 1\n  - 2\n  size: 3\n  extra: null\n"


def test_yaml_has_the_values_of_json_without_aliases() -> None:
    shared = {"on": (), "retention.ms": "5", "output": Output.yaml, "sizes": (1e-7, 2**63, None)}
    document = [shared, shared, "", " x", "a: b", "#c", "-", "x\ny", "ö", "\x1b[0m", "127.0.0.1:7080"]
    text = yaml_text(document)
    assert yaml.safe_load(text) == json.loads(json.dumps(document))
    assert not {"&", "\x1b"} & set(text)


@pytest.mark.parametrize("text", ["no", "True", "null", "1", "1.5", "1:30", "2026-01-01", "n", "12e3", "089", "0o17"])
def test_yaml_quotes_what_a_parser_of_any_version_could_mistake(text: str) -> None:
    assert yaml_text({text: text}) == f"'{text}': '{text}'\n"


def test_cells() -> None:
    assert [plain(value) for value in (None, [], (1, 2), True, False, 0, "x")] == [
        "-",
        "-",
        "1,2",
        "yes",
        "no",
        "0",
        "x",
    ]
    assert [show_bytes(size) for size in (0, 1023, 1536, 5 << 40)] == ["0 B", "1023 B", "1.5 KiB", "5.0 TiB"]


def test_counting() -> None:
    assert [counted(number, "record") for number in (0, 1, 2, 1234)] == [
        "0 records",
        "1 record",
        "2 records",
        "1,234 records",
    ]


def a_node(number: int) -> dict[str, object]:
    address = f"192.168.100.{number}"
    about = {"state": "unreachable", "quorum": "observer", "leads": 12000, "holds": 36000, "rack": None}
    sizes = {"log": "999.9 GiB", "free": "123.4 GiB", "version": "0.1.0"}
    return {"node": number, "address": f"{address}:7080", "kafka": f"{address}:9092"} | about | sizes


NODES = [a_node(101), a_node(102)]


@pytest.mark.parametrize("width", [80, 100, 120])
def test_a_table_has_the_columns_that_fit_the_terminal(width: int, monkeypatch, capsys) -> None:
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", str(width))
    show_table(NODES, NODE_COLUMNS, SPARE_COLUMNS)
    head, *lines = capsys.readouterr().out.splitlines()
    assert len(lines) == len(NODES), "no cell wraps"
    assert all("192.168.100.10" in line and ":9092" in line and "unreachable" in line for line in lines)
    assert max(map(len, lines)) <= width
    assert "VERSION" not in head if width == 80 else "FREE" in head


def test_a_file_gets_all_columns(capsys) -> None:
    show_table(NODES, NODE_COLUMNS, SPARE_COLUMNS)
    assert "RACK" in capsys.readouterr().out


def test_names_with_control_characters_cannot_command_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    show_table([{"name": "a\x1b[31mred\nline", "where": "Zürich 東京"}], ("name", "where"))
    eprint("there is no group a\x1b[2J.\nTry another.")
    output = capsys.readouterr()
    assert output.out.splitlines()[1].split("  ") == [r"a\x1b[31mred\nline", "Zürich 東京"]
    assert output.err == "there is no group a\\x1b[2J.\nTry another.\n"


@pytest.mark.parametrize("name", ["plain", "注文"])
def test_a_long_table_looks_like_a_short_one(
    name: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    rows, columns = [*ROWS, {"name": name, "isr": [3], "size": 1_000_000, "extra": 0.5}], ("size", "name", "isr")
    show_table(rows, columns)
    short = capsys.readouterr().out
    monkeypatch.setattr("ottla.cli.output.LONG_TABLE_ROWS", 1)
    show_table(rows, columns)
    assert capsys.readouterr().out == short
