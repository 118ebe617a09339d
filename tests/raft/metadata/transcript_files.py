"""Lists the recorded transcripts of metadata commands."""

from pathlib import Path

TRANSCRIPTS = sorted((Path(__file__).parent / "transcripts").glob("*.txt"))
