"""`ottla connect show` and `stop` report how much of its log a server keeps for a source."""

from typing import Any

import pytest

from ottla.cli.connect.connectors import report_retained


def test_a_stopped_source_reports_what_it_holds_back(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    psycopg: Any = pytest.importorskip("psycopg")
    settings = {"name": "shop", "connector.class": "postgres-source", "url": url, "tables": "gone", "slot": "held"}
    with psycopg.connect(url, autocommit=True) as database:
        database.execute("SELECT pg_create_logical_replication_slot('held', 'pgoutput')")
        report_retained("shop", settings)
        assert "until shop has read them, or is removed" in capsys.readouterr().err
        database.execute("SELECT pg_drop_replication_slot('held')")
    report_retained("shop", settings)
    report_retained("logs", {"connector.class": "files-source", "files": "x", "topic": "t"})
    assert capsys.readouterr().err == ""
    report_retained("shop", {**settings, "url": "${env:ONLY_WORKERS_HAVE_IT}"})
    assert "The data retained for shop cannot be determined from here: ConfigError" in capsys.readouterr().err
