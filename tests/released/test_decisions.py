"""The config tables of a released level never change, and no transcript of a release is edited or removed."""

import json
from pathlib import Path

import pytest

from tests.raft.metadata.test_transcripts import TRANSCRIPTS

from .decisions import FILE, describe_tables, transcript_digest
from .histories import RECORDED, SEEDS, digest_of_history

RELEASES = {path.parent.name: json.loads(path.read_text()) for path in sorted(Path(__file__).parent.glob(f"*/{FILE}"))}


@pytest.mark.parametrize(
    ("release", "level"), [(release, level) for release in RELEASES for level in RELEASES[release] if level.isdigit()]
)
def test_the_tables_of_a_released_level_are_unchanged(release: str, level: str) -> None:
    assert describe_tables(int(level)) == RELEASES[release][level]


@pytest.mark.parametrize("release", RELEASES)
def test_the_transcripts_of_a_release_are_unchanged(release: str) -> None:
    recorded = RELEASES[release]["transcripts"]
    assert {path.name: transcript_digest(path) for path in TRANSCRIPTS if path.name in recorded} == recorded


@pytest.mark.long
def test_random_commands_at_level_2_are_decided_as_its_release_decided_them() -> None:
    assert [digest_of_history(seed) for seed in range(SEEDS)] == RECORDED.read_text().split()
