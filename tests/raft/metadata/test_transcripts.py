"""A kind and version of command always decides the same. Recorded transcripts must be reproduced exactly.

A transcript is ``# comment``, or a command as JSON; each is followed by its result and the digest
of the image after it:

    {"proposed_at_ms":0,"requester":null,"body":{"type":"AllocateProducerIds/1","count":5}}
    ---- {"type":"ProducerIdBlock","start":0,"count":5} 6f1d...

New behaviour is a new version with a new transcript; a recorded answer is never edited to fit the code.
"""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from ottla.raft.metadata.commands import Body, encode_command
from ottla.raft.metadata.image import empty_image
from ottla.raft.metadata.legacy import StoredCommand, Superseded
from ottla.raft.metadata.results import decode_result
from ottla.raft.metadata.state_machine import MetadataStateMachine

from .transcript_files import TRANSCRIPTS


def commands_of(transcript: str) -> Iterator[StoredCommand]:
    for line in transcript.splitlines():
        if line.startswith("{"):
            yield msgspec.json.decode(line, type=StoredCommand)


def perform(transcript: str) -> str:
    """Return the transcript with the answers that the code gives now."""
    machine = MetadataStateMachine(empty_image("transcript-cluster-id0"))
    lines, index = [], 0
    for line in transcript.splitlines():
        if line.startswith("----"):
            continue
        lines.append(line)
        if line.startswith("{"):
            index += 1
            command = msgspec.json.decode(line, type=StoredCommand)
            result = decode_result(machine.apply(index, 1, encode_command(command)))
            lines.append(f"---- {msgspec.json.encode(result).decode()} {machine.image.digest().hex()[:16]}")
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("path", TRANSCRIPTS, ids=lambda path: path.stem)
def test_recorded_decisions_still_stand(path: Path) -> None:
    recorded = path.read_text()
    assert perform(recorded).splitlines() == recorded.splitlines()


def test_the_transcripts_cover_every_kind_of_command() -> None:
    reported = {type(command.body) for path in TRANSCRIPTS for command in commands_of(path.read_text())}
    assert reported == {*Body.__args__, *Superseded.__args__}
