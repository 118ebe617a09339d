"""A wall clock that a test sets for the processes that it starts, through libfaketime."""

import os
from pathlib import Path

import pytest

HOUR_S = 3600
DAY_S = 24 * HOUR_S

# libfaketime 0.9.10 breaks the absolute clock_nanosleep of time.sleep.
_SITECUSTOMIZE = "import select, time\ntime.sleep = lambda seconds: select.select([], [], [], seconds) and None\n"


class FakeClock:
    """Give a process ``environment``. It sees each ``set`` within a second.

    Only the wall clock changes, as when it is stepped or the machine has slept. With ``monotonic``, the monotonic clock
    advances too, as when the time really passes; such a clock must not be set back.
    """

    def __init__(self, directory, monotonic=False):
        library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
        if library is None:
            pytest.skip("libfaketime is not installed")
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "sitecustomize.py").write_text(_SITECUSTOMIZE)
        self._file = directory / "offset"
        self.set(0)
        self.environment = {
            "LD_PRELOAD": str(library),
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "0" if monotonic else "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
            "NO_FAKE_STAT": "1",
            "PYTHONPATH": os.pathsep.join(filter(None, [str(directory), os.environ.get("PYTHONPATH")])),
        }

    def set(self, offset_s):
        """Put the clock so many seconds ahead of the real one."""
        self.offset_s = offset_s
        new = self._file.with_suffix(".new")
        new.write_text(f"{int(offset_s):+d}\n")
        new.replace(self._file)
