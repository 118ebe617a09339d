"""Workers of the last release and of this tree take turns, as in a rolling upgrade and its rollback.

The judges of tests/connect/contract allow no gap, repeat or stop here. And both must give their outputs the same names.
"""

import re
import signal

import pytest

from tests.connect.contract.destinations import SINKS
from tests.connect.contract.fixtures import case, families, forks, services
from tests.connect.contract.origins import SOURCES
from tests.connect.contract.sink_stories import SinkStory
from tests.connect.contract.source_stories import SourceStory
from tests.connect.contract.workers import Fault, fork_server
from tests.soak.known_faults import expected_failure, known_fault
from tests.upgrade.releases import Release

from .releases import LAST

__all__ = ["forks", "services"]  # fixtures

NAMES = {
    "files": "{output}-{partition}.jsonl",
    "objects": "all/{output}/{partition}/{offset:019}.jsonl",
    "parquet": "{output}/{partition}/{previous_end:019}.parquet",
    "parquet_objects": "all/{output}/{partition}/{previous_end:019}.parquet",
    "redis": "{output}-{partition} {end}-0",
    "http": "{topic}-{partition}-{offset}-SUFFIX",
    "opensearch": "{key} version {end}",
    "elasticsearch": "{key} version {end}",
}
"""The name of a file or object, the id in a stream or index, or the idempotency key, by its first record."""
SUFFIX = re.compile(r"(?<=-)[0-9a-f]{12}$")
"""Each record has its own. If it differs when the record is sent again, the judge finds a repeat."""


class Upgrades:
    def __init__(self, services, forks, released_forks, directory):
        super().__init__(services, released_forks, directory)
        self._forks = forks, released_forks

    async def upgrade(self):
        self.forks = self._forks[0]

    async def roll_back(self):
        self.forks = self._forks[1]


class SourceUpgrades(Upgrades, SourceStory):
    pass


class SinkUpgrades(Upgrades, SinkStory):
    async def kill_before_commit(self):
        async def kill(cell):
            before = cell.rows()
            cell.recent.append("kill")
            await cell.strike(Fault(signal.SIGKILL, "SinkGroupInputs.commit", 0))
            assert cell.rows() != before, "it has written nothing"

        await self.each(kill)

    async def run(self):
        async def check_names(cell):
            for name, rows in cell.system.outputs().items() if cell.kind in NAMES else ():
                first = self.log[rows[0][1]]
                output = "output" if self.is_routed else first.topic
                ends = [each.offset + 1 for each in self.log.values() if each[:2] == first[:2] and each < first]
                offsets = {"end": first.offset + 1, "previous_end": max(ends, default=first.offset)}
                assert SUFFIX.sub("SUFFIX", name) == NAMES[cell.kind].format(
                    output=output, **offsets, **first._asdict()
                )

        await super().run()
        await self.each(check_names)


HISTORIES = {
    "rolling": "send run send upgrade run send roll_back run send upgrade run",
    "killed": "send run send kill upgrade send run send kill roll_back send run",
}
SINK_HISTORIES = HISTORIES | {
    "uncommitted": "send run send kill_before_commit upgrade send run",
    "never_committed": "send kill_before_commit upgrade send run",
    "rolled_back_uncommitted": "send run upgrade send kill_before_commit roll_back send run upgrade send run",
    "empty_partition": "send_one run upgrade run grow send run",
    "transactions": "send transact abort run transact run upgrade transact run roll_back transact run",
    "side_by_side": "send start upgrade second_task send start send kill_one send run",
}
RELEASED_SINKS = [kind for kind, row in SINKS.items() if "custom_sinks" not in row.use]


def cases(rows, histories, quick):
    for family, members in families(rows).items():
        for name, history in histories.items():
            kinds = [kind for kind in members if (kind, name) != ("http", "killed")]  # pinned below
            yield case(kinds, history, id=f"{family}-{name}", nightly=name not in quick)
            routed = [kind for kind in kinds if kind not in ("iceberg", "upsert")]  # they refuse that
            yield case(routed, f"route {history}", id=f"{family}-routed_{name}", nightly=f"routed_{name}" not in quick)


@pytest.fixture(scope="module")
def released_forks(tmp_path_factory):
    with fork_server(Release(LAST, tmp_path_factory.mktemp("released"))) as server:
        yield server


@pytest.mark.parametrize(("kinds", "history"), list(cases(RELEASED_SINKS, SINK_HISTORIES, {"routed_uncommitted"})))
async def test_sinks_continue_exactly_under_the_same_names(services, forks, released_forks, tmp_path, kinds, history):
    await SinkUpgrades(services, forks, released_forks, tmp_path).play(kinds, history)


@pytest.mark.slow
async def test_a_record_keeps_its_id_in_an_upgrade(services, forks, released_forks, tmp_path):
    history = "send run send kill upgrade send run send kill run"
    await SinkUpgrades(services, forks, released_forks, tmp_path).play(["http"], history)


@pytest.mark.slow
@known_fault("a worker of 0.5.0 derives other record ids")
async def test_a_record_keeps_its_id_in_a_rollback(services, forks, released_forks, tmp_path):
    history = "send run upgrade send run send kill_before_commit roll_back run"
    with expected_failure(r"\d+ repeated: [^']*'\]"):
        await SinkUpgrades(services, forks, released_forks, tmp_path).play(["http"], history)


@pytest.mark.parametrize(("kinds", "history"), list(cases(SOURCES, HISTORIES, ())))
async def test_sources_continue_exactly(services, forks, released_forks, tmp_path, kinds, history):
    await SourceUpgrades(services, forks, released_forks, tmp_path).play(kinds, history)
