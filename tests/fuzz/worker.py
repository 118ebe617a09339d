"""Runs cases in one form: ``python -m tests.fuzz.worker FORM FIRST_SEED END_SEED TARGET...``."""

import faulthandler
import sys
from itertools import product
from random import Random

from ottla.common import compiled

from .targets import TARGETS

HUNDRED_CASES_TIMEOUT_S = 60


def outcome(name: str, seed: int) -> str:
    """Return "returned" and the result, or the error's type and message."""
    target = TARGETS[name]
    arguments = target.generate(Random(f"{name} {seed}"))
    try:
        return f"returned {target.run(*arguments)!a}"
    except Exception as error:
        return f"{type(error).__name__} {error.args!a} {vars(error)!a}"


def main(form: str, first: str, end: str, *names: str) -> None:
    if (form == "compiled") != compiled.IS_COMPILED:
        sys.exit(f"The data path is not {form}: {compiled.WHY_INTERPRETED}. Run: make compile")
    for name, seed in product(names, range(int(first), int(end))):
        if seed % 100 == 0 or seed == int(first):  # each call starts a thread
            faulthandler.dump_traceback_later(HUNDRED_CASES_TIMEOUT_S, exit=True)
        print(outcome(name, seed), flush=True)  # so the first missing line is the case that has crashed


if __name__ == "__main__":
    main(*sys.argv[1:])
