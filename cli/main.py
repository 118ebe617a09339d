"""Entry point of the `ottla` command. It turns errors into messages and exit codes.

Slow imports wait until the command is known.
"""

import io
import os
import signal
import sys
from collections.abc import Sequence
from typing import Any

from .output import talk
from .signals import end_early_on_ctrl_c

_ONLY_PRINT = frozenset({"audit", "consume", "dump", "generate", "ls", "settings", "show", "status", "top", "try"})


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the command line and end the process with its exit code."""
    end_early_on_ctrl_c()
    _print_utf8()
    code = run(sys.argv[1:] if arguments is None else arguments)
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # Python would print a traceback from here on
    _flush_or_forget()
    sys.exit(code)


def run(arguments: Sequence[str]) -> int:
    """Run the command line and return its exit code."""
    from ottla.client.errors import OttlaError

    from .problems import EXIT_INTERRUPTED, exit_code_for, show_problem

    try:
        return _run_command(arguments)
    except OttlaError as error:
        return _fail(show_problem(error), exit_code_for(error))
    except BrokenPipeError:
        return _after_broken_pipe(arguments)
    except SystemExit as ended:  # typer raises this after a broken pipe
        if isinstance(ended.__context__, BrokenPipeError):
            return _after_broken_pipe(arguments)
        raise
    except (KeyboardInterrupt, EOFError):
        return EXIT_INTERRUPTED
    except Exception as error:
        return _end_of_typer(error)


def _after_broken_pipe(arguments: Sequence[str]) -> int:
    """Return the exit code if the reader of the output has ended, as in `ottla consume t | head`.

    That is no failure of a command that only prints. Another one may not have made its change or reached its verdict.
    """
    from .problems import EXIT_BROKEN_PIPE, EXIT_DONE

    only_prints = not arguments or "--help" in arguments or not _ONLY_PRINT.isdisjoint(arguments[:2])
    return EXIT_DONE if only_prints else EXIT_BROKEN_PIPE


def _run_command(arguments: Sequence[str]) -> int:
    from .cluster.start_arguments import read_start

    if (start := read_start(arguments)) is not None:
        from .cluster.start import start_node

        return start_node(*start)
    from .app import make_app

    result = make_app()(list(arguments), standalone_mode=False, prog_name="ottla")
    return result if isinstance(result, int) else 0


def _end_of_typer(error: Exception) -> int:
    """Return the exit code for an exception of typer or click, after printing its message.

    The exceptions are recognised by their attributes, because releases of typer differ in where the classes are.
    """
    from .problems import EXIT_INTERRUPTED, UsageProblem, show_problem

    if type(error).__name__ == "Abort":
        return EXIT_INTERRUPTED
    code = getattr(error, "exit_code", None)
    if not isinstance(code, int):
        raise error
    if type(error).__name__ == "NoArgsIsHelpError":
        print(getattr(error, "ctx").get_help())  # noqa: B009 - not an attribute of Exception
        return 0
    describe = getattr(error, "format_message", None)
    if describe is None:
        return code  # typer.Exit
    said, hint = _explained(str(describe()), getattr(error, "ctx", None))
    return _fail(show_problem(UsageProblem(said, hint=hint)), code)


def _explained(said: str, context: Any) -> tuple[str, str]:
    """Return a message of click in plain words, and what to type instead."""
    import re

    from .words_of_other_tools import in_plain_words, our_option_for, ours_for

    said = in_plain_words(said)
    if context is None:
        return said, "Try: ottla --help"
    ours = None
    if unknown := re.match(r"No such command '([^']+)'\.?", said):
        ours = ours_for(unknown[1], context.command)
    elif unknown := re.match(r"No such option:? '?(--?[\w-]+)", said):
        ours = our_option_for(unknown[1], context.command)
    if unknown and ours:
        said = unknown[0]  # without click's guess
    return said, f"Try: {context.command_path} {ours or '--help'}"


def _fail(line: str, code: int) -> int:
    talk(line)
    return code


def _print_utf8() -> None:
    """Print UTF-8 where the locale is ASCII, which has no characters for some names and messages."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and stream.encoding.lower() in ("ascii", "us-ascii", "ansi_x3.4-1968"):
            stream.reconfigure(encoding="utf-8")


def _flush_or_forget() -> None:
    """Write the rest of the output. If its reader has ended, drop it, or Python would print a traceback at exit."""
    try:
        sys.stdout.flush()
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


if __name__ == "__main__":
    main()
