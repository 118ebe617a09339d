"""Runs the same cases in a compiled and an interpreted process, and compares their outcomes one by one."""

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import product, takewhile
from operator import eq
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO

from ottla.common.compiled import SWITCH

ROOT = Path(__file__).parents[2]
SHOWN_CHARACTERS = 200


class RunFailed(Exception):
    """The forms differ, or one of them has crashed or cannot be run."""


def asan_library() -> str | None:
    """Return the path of the C compiler's AddressSanitizer, if it has one."""
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    if shutil.which(compiler[0]) is None:
        return None
    found = subprocess.run([*compiler, "-print-file-name=libasan.so"], capture_output=True, text=True, check=False)
    return found.stdout.strip() if os.path.isabs(found.stdout) else None


@contextmanager
def sanitized_build() -> Iterator[dict[str, str]]:
    """Compile a copy of the packages with AddressSanitizer. Yields the environment variables that select it."""
    if (library := asan_library()) is None:
        raise RunFailed("The C compiler has no libasan.so.")
    with TemporaryDirectory() as scratch:
        copy = Path(scratch, "ottla")
        for marker in ROOT.glob("*/py.typed"):
            left_out = shutil.ignore_patterns("_extensions", "__pycache__")
            shutil.copytree(marker.parent, copy / marker.parent.name, ignore=left_out)
        script = shutil.copytree(ROOT / "tools", copy / "tools") / "compile_data_path.py"
        # Without optimization it builds several times faster, and no access is optimized away.
        flags = f"{os.environ.get('CFLAGS', '')} -O0 -fsanitize=address -fno-omit-frame-pointer -g1"
        if subprocess.run([sys.executable, script], env=os.environ | {"CFLAGS": flags}, check=False).returncode:
            raise RunFailed("The build with AddressSanitizer has failed.")
        yield {
            "PYTHONPATH": scratch,
            "LD_PRELOAD": library,
            "PYTHONMALLOC": "malloc",  # Python's own allocator hides the bounds of small objects
            "ASAN_OPTIONS": "detect_leaks=0",  # the interpreter does not free everything at exit
        }


@contextmanager
def _outcomes(form: str, names: Sequence[str], seeds: range, environment: Mapping[str, str]) -> Iterator[IO[str]]:
    command = [sys.executable, "-m", "tests.fuzz.worker", form, str(seeds.start), str(seeds.stop), *names]
    variables = {**os.environ, **environment, SWITCH: str(int(form == "interpreted")), "PYTHONHASHSEED": "0"}
    with subprocess.Popen(command, cwd=ROOT, env=variables, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            yield process.stdout
        except BaseException:
            process.kill()
            raise
    if process.returncode:
        raise RunFailed(f"The {form} process has ended with status {process.returncode}.")


def compare(names: Sequence[str], seeds: range, environment: Mapping[str, str]) -> dict[str, Counter[str]]:
    """Return how often each target has returned, or raised each error. Raises RunFailed at the first difference.

    ``environment`` is for the compiled process.
    """
    counts = {name: Counter[str]() for name in names}
    with _outcomes("interpreted", names, seeds, {}) as judge, _outcomes("compiled", names, seeds, environment) as other:
        for name, seed in product(names, seeds):
            expected, actual = judge.readline(), other.readline()
            if actual != expected or not expected:
                start = max(0, sum(takewhile(bool, map(eq, expected, actual))) - SHOWN_CHARACTERS // 2)
                raise RunFailed(
                    f"Failed: python -m tests.fuzz --targets {name} --seed {seed} --cases 1\n"
                    f"interpreted: {_excerpt(expected, start)}\ncompiled:    {_excerpt(actual, start)}"
                )
            counts[name][expected.partition(" ")[0]] += 1
    return counts


def _excerpt(line: str, start: int) -> str:
    return line[start : start + SHOWN_CHARACTERS].rstrip() if line else "the process has ended"
