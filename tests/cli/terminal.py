"""Runs a command in this process, as a person at a terminal or as a script would."""

import io
import shlex
from contextlib import redirect_stderr, redirect_stdout
from unittest.mock import patch

from ottla.cli.main import run


class _Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def ottla(line: str, answers: str | None = None, code: int = 0) -> str:
    """Return all output. With ``answers``, one letter for each question, there is a terminal."""
    stream = io.StringIO if answers is None else _Terminal
    typed = stream("".join(f"{each}\n" for each in answers or ""))
    with redirect_stdout(stream()) as output, redirect_stderr(output), patch("sys.stdin", typed):
        ended = run(shlex.split(line))
    assert ended == code, (line, output.getvalue())
    assert output.getvalue().count("[y/N]") == len(answers or ""), (line, output.getvalue())
    return output.getvalue()
