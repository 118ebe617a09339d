"""The fault injection itself: seeds keep all promises, runs are repeatable, schedules can be recorded and shrunk."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given, strategies as st

from .checkers.verdict import read_verdict
from .failpoints import armed, names
from .faults.kinds import KINDS
from .faults.plan import Act, plan
from .judge import judge_directory
from .run import CALM, read_acts, write_run
from .shrink import shrink
from .story import Config, run_seed

pytestmark = pytest.mark.slow

SHORT = Config(seconds=8.0)


@pytest.mark.quick_cases(workload=3)
@pytest.mark.parametrize("workload", ["queue", "txn", "meta", "access", "idem", "acks01", "copy"])
@pytest.mark.parametrize("seed", range(1))
def test_what_is_promised_holds_under_faults(workload: str, seed: int) -> None:
    lived = run_seed(seed, Config(workload=workload, seconds=6.0))
    assert lived.verdict.valid is True, (lived.verdict.bad_error_types, lived.verdict.invalid_because)


@pytest.mark.quick_cases(workload=3)
@pytest.mark.parametrize("workload", ["connect", "streams", "mirror", "txn", "jobs", "keys", "group"])
def test_nothing_is_lost_or_repeated_when_all_power_fails(workload: str) -> None:
    lived = run_seed(0, Config(workload=workload, seconds=6.0, nemeses=("power-all",)))
    assert lived.verdict.valid is True, (lived.verdict.bad_error_types, lived.verdict.invalid_because)
    assert lived.effects["power-all"]


@pytest.mark.parametrize(("workload", "kind"), [("jobs", "full-all"), ("idem", "full-one")])
def test_clients_make_progress_while_disks_are_full(workload: str, kind: str) -> None:
    lived = run_seed(0, Config(workload=workload, seconds=6.0, rate=10.0, nemeses=(kind,)))
    assert lived.verdict.valid is True, (lived.verdict.bad_error_types, lived.verdict.invalid_because)
    assert lived.effects["full"]


@pytest.mark.nightly
@pytest.mark.parametrize("workload", ["txn", "deletion", "queue", "idem"])
@pytest.mark.parametrize("seed", range(1))
def test_the_same_holds_for_tiered_topics_with_a_faulty_store(workload: str, seed: int) -> None:
    config = Config(workload=workload, seconds=8.0, nemeses=("kill", "power", "partition", "member"), remote=True)
    lived = run_seed(seed, config)
    assert lived.verdict.valid is True, (lived.verdict.bad_error_types, lived.verdict.invalid_because)
    assert lived.remote_reads


@pytest.mark.nightly
@pytest.mark.parametrize("workload", ["txn", "streams"])
def test_a_seed_is_the_same_run_whatever_the_order_of_sets(tmp_path: Path, workload: str) -> None:
    command = [sys.executable, "-m", "tests.chaos", "run", "--workload", workload, "--seeds", "3", "--time", "3"]

    def traces(hash_seed: str) -> list[str]:
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        reported = subprocess.run(
            [*command, "--out", str(tmp_path)],
            cwd=Path(__file__).parents[2],
            env=environment,
            capture_output=True,
            text=True,
            check=True,
        )
        return re.findall(r"trace (\w+)", reported.stdout)

    found = traces("1")
    assert found
    assert traces("2") == found


@pytest.mark.parametrize(
    "kinds", [("kill", "pause", "partition", "coordinator"), ("member-cut", "lone-coordinator", "client-cut")]
)
def test_groups_hold_under_faults(kinds: tuple[str, ...]) -> None:
    lived = run_seed(3, Config(workload="group", seconds=8.0, nemeses=kinds))
    assert lived.verdict.valid is True, (lived.verdict.bad_error_types, lived.verdict.invalid_because)


def test_deleted_records_and_topics_stay_away() -> None:
    lived = run_seed(1, Config(workload="deletion", seconds=20.0, nemeses=("kill-all", "comeback", "rolling")))
    assert lived.verdict.valid is True, (lived.verdict.bad_error_types, lived.verdict.invalid_because)


def test_transactions_hold_while_requests_come_late_and_epochs_end() -> None:
    lived = run_seed(1, Config(workload="txn", seconds=8.0, nemeses=("held-request", "last-epochs"), punctual=False))
    assert lived.verdict.valid is True, (lived.verdict.bad_error_types, lived.verdict.invalid_because)
    assert lived.effects.keys() == {"held-request", "last-epochs"}


def test_compaction_removes_no_committed_value_and_shows_no_aborted_one() -> None:
    lived = run_seed(1, Config(workload="compact-txn", seconds=8.0, nemeses=("kill",)))
    assert lived.verdict.valid is True, (lived.verdict.bad_error_types, lived.verdict.invalid_because)


def test_reads_by_key_and_conditions_hold_while_leaders_change() -> None:
    lived = run_seed(1, Config(workload="keys", seconds=8.0, nemeses=("replaced-leader", "kill")))
    assert lived.verdict.valid is True, (lived.verdict.bad_error_types, lived.verdict.invalid_because)


def test_a_run_without_faults_holds() -> None:
    lived = run_seed(0, SHORT, CALM)
    assert lived.verdict.valid is True
    assert lived.effects == {}


def test_one_seed_is_one_run_and_what_is_written_down_is_judged_the_same(tmp_path: Path) -> None:
    short = Config(seconds=3.0)
    first = run_seed(3, short)
    assert run_seed(4, short).digest != first.digest
    write_run(tmp_path, first, report=True)
    assert judge_directory(tmp_path) == read_verdict(tmp_path) == first.verdict
    assert read_acts(tmp_path) == first.acts
    assert (tmp_path / "timeline.html").stat().st_size > 1000
    replayed = run_seed(3, short, read_acts(tmp_path))
    assert replayed.digest == first.digest
    assert replayed.history.ops == first.history.ops


@given(st.integers(0, 10**6), st.floats(1, 200), st.sets(st.sampled_from(sorted(KINDS))))
def test_a_plan_is_in_order_within_its_time_and_of_its_kinds(seed: int, seconds: float, kinds: set[str]) -> None:
    acts = plan(seed, seconds, kinds)
    assert acts == plan(seed, seconds, kinds)
    assert [act.at_s for act in acts] == sorted(act.at_s for act in acts)
    assert all(0 <= act.at_s <= seconds and act.kind in kinds for act in acts)


@given(st.integers(1, 40), st.data())
def test_shrinking_leaves_exactly_what_is_needed(count: int, data: st.DataObject) -> None:
    acts = [Act(float(n), "kill", n, False) for n in range(count)]
    needed = data.draw(st.sets(st.sampled_from(range(count)), min_size=1, max_size=4))
    small = shrink(acts, lambda some: needed <= {act.seed for act in some}, runs_max=2000)
    assert {act.seed for act in small} == needed


def test_failpoints_are_passed_in_pairs_and_put_back() -> None:
    from ottla.raft.consensus.wal import WriteAheadLog

    original = WriteAheadLog.add
    passed: list[str] = []
    with armed(passed.append):
        assert WriteAheadLog.add is not original
    assert WriteAheadLog.add is original
    assert passed == []
    assert len(names()) >= 50


def test_every_kind_of_fault_is_drawn() -> None:
    drawn = {act.kind for seed in range(300) for act in plan(seed, 60, KINDS)}
    assert drawn == set(KINDS)
