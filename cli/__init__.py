"""The command line `ottla`. It is the only package that may import all the others.

Until this module has set its SIGINT handler, Ctrl-C prints a traceback. So it imports only modules already loaded.
"""

import _signal  # type: ignore[import-not-found]  # `signal` would first load enum and its modules
import os
import sys


def end_at_once(number: int, frame: object) -> None:
    """End the process. This handles Ctrl-C until ``main`` calls ``end_early_on_ctrl_c``."""
    os._exit(128 + number)


if (os.path.basename(sys.argv[0]) == "ottla" or "ottla.cli.main" in sys.orig_argv) and _signal.getsignal(
    _signal.SIGINT
) is _signal.default_int_handler:  # another program may import this package
    _signal.signal(_signal.SIGINT, end_at_once)
