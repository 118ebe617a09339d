"""Prepares an environment of tox, in which Ottla has just been installed, so that its processes start sooner."""

import compileall
import sysconfig
from pathlib import Path

WITHOUT_HYPOTHESIS = (
    'import sys; any(word.endswith(("/bin/ottla", "ottla.cli.main")) for word in sys.orig_argv[:4])'
    ' and sys.modules.setdefault("hypothesis", None)\n'
)
"""kio imports Hypothesis wherever that is installed, which delays each node by up to two seconds."""

if __name__ == "__main__":
    packages = Path(sysconfig.get_path("platlib"))
    (packages / "ottla_without_hypothesis.pth").write_text(WITHOUT_HYPOTHESIS, "ascii")
    compileall.compile_dir(packages / "ottla", quiet=1, workers=0)  # otherwise all workers of pytest do so at once
