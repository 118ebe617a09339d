"""Entry point of the `ottla` command. It turns errors into messages and exit codes.

Slow imports wait until the command is known.
"""

import atexit
import errno
import gc
import io
import os
import signal
import sys
from collections.abc import Sequence
from typing import Any

from ottla.common.messages import eprint

from .signals import end_early_on_ctrl_c

_ONLY_PRINT = frozenset(
    {"audit", "consume", "dump", "export", "generate", "get", "ls", "settings", "show", "sql", "status", "top", "try"}
)
_SERVERS = frozenset({"dev", "run", "start"})
_RUN_OTHER_CODE = frozenset({"connect", "dev", "start", "streams"})
"""These commands run nodes or the user's code, which may rely on finalizers."""
_OBJECTS_OF_IMPORTS = 150_000
"""A command that uses the SDK imports about 100,000 objects that the garbage collector tracks."""
_CANNOT_WRITE = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EBADF)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the command line and end the process with its exit code."""
    end_early_on_ctrl_c()
    arguments = sys.argv[1:] if arguments is None else arguments
    _occupy_closed_streams(needs_output=_SERVERS.isdisjoint(arguments[:2]))
    _print_utf8()
    if _RUN_OTHER_CODE.isdisjoint(arguments[:1]):
        _spare_collections()
    code = run(arguments)
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # Python would print a traceback from here on
    sys.exit(_flush_or_forget(code))


def _spare_collections() -> None:
    """Keep the garbage collector from visiting the objects of all modules, at the start and at the exit.

    It would find nothing to free, and take a third of a short command's time.
    """
    usual = gc.get_threshold()

    def restore(*_: object) -> None:
        gc.set_threshold(*usual)
        gc.callbacks.remove(restore)

    gc.set_threshold(_OBJECTS_OF_IMPORTS)
    gc.callbacks.append(restore)
    atexit.register(gc.freeze)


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
    except OSError as error:
        if error.errno not in _CANNOT_WRITE:
            raise
        return _after_failed_write(error)
    except SystemExit as ended:  # typer raises this after a broken pipe
        if isinstance(ended.__context__, BrokenPipeError):
            return _after_broken_pipe(arguments)
        raise
    except KeyboardInterrupt, EOFError:
        return EXIT_INTERRUPTED
    except Exception as error:
        return _end_of_typer(error)


def _after_broken_pipe(arguments: Sequence[str]) -> int:
    """Return the exit code to use after a broken pipe, as in `ottla consume t | head`.

    It is 0 for a command that only prints. Others get EXIT_BROKEN_PIPE: their change or check may be unfinished.
    """
    from .problems import EXIT_BROKEN_PIPE, EXIT_DONE

    only_prints = not arguments or "--help" in arguments or not _ONLY_PRINT.isdisjoint(arguments[:2])
    return EXIT_DONE if only_prints else EXIT_BROKEN_PIPE


def _after_failed_write(error: OSError) -> int:
    from ottla.client.errors import OttlaError

    from .problems import EXIT_FAILED, show_problem

    reason = "it is not open for writing" if error.errno == errno.EBADF else error.strerror
    problem = OttlaError(f"{error.filename or 'the output'} cannot be written: {reason}.", code="OTTLA-UNREADABLE")
    return _fail(show_problem(problem), EXIT_FAILED)


def _run_command(arguments: Sequence[str]) -> int:
    from .app import make_app

    result = make_app(arguments)(list(arguments), standalone_mode=False, prog_name="ottla")
    return result if isinstance(result, int) else 0


def _end_of_typer(error: Exception) -> int:
    """Return the exit code for an exception of typer, after printing its message. Any other is raised again."""
    import typer
    from typer._click.exceptions import NoArgsIsHelpError

    from ottla.common.command_errors import UsageProblem

    from .problems import EXIT_INTERRUPTED, show_problem

    match error:
        case typer.Abort():
            return EXIT_INTERRUPTED
        case NoArgsIsHelpError():
            print(error.ctx.get_help())
            return 0
        case typer.TyperException():
            message, hint = _explained(error.format_message(), getattr(error, "ctx", None))
            return _fail(show_problem(UsageProblem(message, hint=hint)), error.exit_code)
    raise error


def _explained(message: str, context: Any) -> tuple[str, str]:
    """Return click's usage error in Ottla's wording, and a hint with the command to try."""
    import re

    from .app import our_option_for, ours_for, reword_click_message

    message = reword_click_message(message)
    if context is None:
        return message, "Try: ottla --help"
    ours = None
    if unknown := re.match(r"No such command '([^']+)'\.?", message):
        ours = ours_for(unknown[1], context.command)
    elif unknown := re.match(r"No such option: (--?[\w-]+)", message):
        ours = our_option_for(unknown[1], context.command)
    if unknown and ours:
        message = unknown[0]  # without click's guess
    return message, f"Try: {context.command_path} {ours or '--help'}"


def _fail(line: str, code: int) -> int:
    eprint(line)
    return code


def _occupy_closed_streams(*, needs_output: bool) -> None:
    """Open /dev/null for each closed standard stream, so that no socket or file gets its descriptor.

    With ``needs_output``, writes to a closed standard output still fail.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            flags = os.O_RDONLY if name == "stdout" and needs_output else os.O_RDWR
            descriptor = os.open(os.devnull, flags)  # the lowest free one, which is that of the stream
            os.set_inheritable(descriptor, True)
            setattr(sys, name, os.fdopen(descriptor, mode, encoding="utf-8", closefd=False))


def _print_utf8() -> None:
    """Switch stdout and stderr from ASCII to UTF-8, so that every name and message can be printed."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and stream.encoding.lower() in ("ascii", "us-ascii", "ansi_x3.4-1968"):
            stream.reconfigure(encoding="utf-8")


def _flush_or_forget(code: int) -> int:
    """Flush stdout, and return the exit code: ``code``, unless a write error turns a success into a failure.

    What cannot be written is dropped, or Python would print a traceback at exit.
    """
    try:
        sys.stdout.flush()
    except OSError as error:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if not code and not isinstance(error, BrokenPipeError):
            return _after_failed_write(error)
    return code


if __name__ == "__main__":
    main()
