"""Selects the form of the data path, compiled or interpreted, for pytest and the simulator.

They run it interpreted, because they patch and fake its classes. The environment stays as it is, so the nodes and
commands that they start run compiled if the extensions are built. TESTS_COMPILED=1 requires the compiled form in these
processes too, and TESTS_COMPILED=auto uses it if it is there.
"""

import os
import sys

from ottla.common import compiled

VARIABLE = "TESTS_COMPILED"


def select_form() -> None:
    """Apply TESTS_COMPILED. A process that has imported an extension already, such as a benchmark, stays compiled."""
    wanted = os.environ.get(VARIABLE) or "0"
    if wanted == "0":
        compiled.use_interpreter("tests patch it")
    elif wanted != "auto" and not compiled.IS_COMPILED:
        sys.exit(f"{VARIABLE} is set, but the data path is interpreted: {compiled.WHY_INTERPRETED}. Run: make compile")
