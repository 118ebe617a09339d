"""Deleted records are no lag, and a reader that asks for them learns where the log begins."""

import json

import pytest

from ottla.cli.main import run
from ottla.client import sync
from ottla.client.errors import OttlaError
from ottla.client.testing import LocalCluster

pytestmark = pytest.mark.slow


@pytest.mark.ottla_cluster(num_partitions=1)
def test_after_a_trim(ottla_cluster: LocalCluster, capfd: pytest.CaptureFixture[str]) -> None:
    servers = ("--servers", ",".join(ottla_cluster))
    with sync.connect(ottla_cluster) as client, client.producer() as producer:
        for number in range(100):
            producer.send_nowait("t", b"%d" % number)
        producer.flush()

        def lag() -> int:
            assert run(["group", "show", "g", "-o", "json", *servers]) == 0
            return int(json.loads(capfd.readouterr().out)["lag"])

        assert run(["consume", "t", "-g", "g", "-n", "10", *servers]) == 0
        capfd.readouterr()
        assert lag() == 90
        client.admin.delete_records("t", {0: 95})
        assert lag() == 5
        for options in ([], ["-f", "-n", "5"], ["--to", "100"]):
            assert run(["consume", "t", "--from", "0", *options, *servers]) == 0
            output = capfd.readouterr()
            assert output.out.split() == ["95", "96", "97", "98", "99"]
            assert output.err == "t-0 begins at offset 95: the records before it were deleted.\n"
        capfd.readouterr()
        assert run(["topic", "trim", "t", "--to", "101", "--dry-run", *servers]) == 0
        assert "Offset 101 is above the end, so no record stays there: t-0 ends at 100." in capfd.readouterr().err
        with pytest.raises(OttlaError, match="high watermark 100") as refused:
            client.admin.delete_records("t", {0: 101})
        assert refused.value.code == "OTTLA-OFFSET-OUT-OF-RANGE"
        assert client.admin.describe_topic("t").partitions[0].start_offset < 100, "nothing was deleted"
        assert run(["topic", "trim", "t", "--to", "101", "-y", *servers]) == 0
        capfd.readouterr()
        assert lag() == 0
        capfd.readouterr()
        assert run(["topic", "trim", "t", "--to", "end", *servers]) == 0, "it asks no question"
        assert capfd.readouterr().err == "t has no records before that position. Nothing to delete.\n"
