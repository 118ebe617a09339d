"""A removed source also removes its traces from the other system."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.client.testing import LocalCluster, cluster
from tests.connect.workers.beating import ottla
from tests.connect.workers.running import until_answered, workers

pytestmark = [pytest.mark.slow, pytest.mark.processes]

SOURCE = '''
from pathlib import Path

from ottla.connect import Record, Source


class Slotted(Source):
    """Needs a file as others need a replication slot."""

    slot: str

    async def open(self):
        Path(self.slot).touch()

    async def read(self, unit, position):
        if position is None:
            yield Record("slotted", b"one", position=1)

    async def remove(self):
        Path(self.slot).unlink()
        return True
'''


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


def test_a_removed_source_takes_its_slot_and_its_positions_away_although_it_was_stopped(
    servers: LocalCluster, tmp_path: Path
) -> None:
    (tmp_path / "slotted.py").write_text(SOURCE)
    file, slot = tmp_path / "slotted.toml", tmp_path / "slot"
    file.write_text(f'[shop]\nuse = "slotted:Slotted"\nslot = "{slot}"\n')
    with workers(servers, tmp_path, 1) as (worker,):
        assert ottla(servers, "apply", str(file), "--yes") == 0
        until_answered(lambda: ottla(servers, "offsets", "shop") == 0, worker.said)
        assert ottla(servers, "stop", "shop") == 0
        until_answered(lambda: worker.tasks("shop") == [], worker.said)
        assert slot.exists()
        assert ottla(servers, "rm", "shop", "--yes") == 0
        until_answered(lambda: not slot.exists() and ottla(servers, "offsets", "shop") == 3, worker.said)
