"""The config tables of a released level never change, and no transcript of a release is edited or removed."""

import json
from pathlib import Path

import pytest

from tests.raft.metadata.transcript_files import TRANSCRIPTS

from .decisions import FILE, describe_tables, transcript_digest
from .histories import SEEDS, digest_of_history, recorded_by
from .releases import LEVELS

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


@pytest.mark.slow
@pytest.mark.parametrize("release", [release for release, level in LEVELS.items() if level > 1])
def test_random_commands_are_decided_as_a_release_decided_them(release: str) -> None:
    digests = [digest_of_history(seed, LEVELS[release]) for seed in range(SEEDS)]
    assert digests == recorded_by(release).read_text().split()
