"""The names of connectors in TOML files."""

from pathlib import Path

import pytest

from ottla.client import ConfigError
from ottla.connect.configuration import read_file, read_tables, table_header


def test_a_printed_header_is_read_as_the_same_name(tmp_path: Path) -> None:
    names = ["logs", "pay.logs", "pay.eu.logs", "a b", "pay..x", "thé", 'a"b']
    (file := tmp_path / "c.toml").write_text(
        "".join(f'{table_header(name)}\nuse = "x"\ntasks.max = 2\ncolumns.use = "text"\n' for name in names)
    )
    assert read_tables(file) == {name: {"use": "x", "tasks.max": 2, "columns": {"use": "text"}} for name in names}


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('[pay.logs]\ntopic = "t"', r"\[pay.logs\]: use is missing"),
        ('[pay.logs]\nuse = "x"\n["pay.logs"]\nuse = "x"', "two connectors with the name pay.logs"),
    ],
)
def test_an_error_has_the_whole_name(tmp_path: Path, text: str, error: str) -> None:
    (file := tmp_path / "c.toml").write_text(text)
    with pytest.raises(ConfigError, match=error):
        read_file(file)
