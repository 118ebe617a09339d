"""How far a source confirms its slot while its cluster has a standby."""

from types import SimpleNamespace

import pytest

from ottla.connect.tasks.sites import TaskSite
from ottla.protocol.sites import Site, Standby

retained_wal = pytest.importorskip("ottla.connect.connectors.postgres.retained_wal")


@pytest.mark.parametrize(
    ("site", "bytes_max", "expected"),
    [
        (Site(), 1000, 400),
        (Site(standbys=(Standby("b", 0),)), 1000, 50),
        (Site(standbys=(Standby("b", 250_000),)), 1000, 200),
        (Site(standbys=(Standby("b", 0),)), 150, 300),
        (Site(role="drill"), 10, 50),
    ],
)
def test_the_slot_lags_until_the_standby_has_the_changes_or_the_bound_is_reached(site, bytes_max, expected, caplog):
    time = SimpleNamespace(now_ms=lambda: lsn * 1000)
    client = SimpleNamespace(cluster=SimpleNamespace(latest=SimpleNamespace(cluster_id="a", site=site), time=time))
    retained = retained_wal.RetainedWal("shop", TaskSite(client), 50, bytes_max)
    for lsn in (100, 200, 300, 400):
        retained.add(lsn)
    assert retained.confirmable() == expected
    assert caplog.text.count("a failover now needs a snapshot") == (bytes_max == 150)
