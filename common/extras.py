"""The command that installs the packages of an optional feature."""

import re
import shlex
import sys

from .errors import ConfigError

_REQUIREMENT = re.compile(r"([^;]+?)\s*;\s*extra == [\"']([\w-]+)[\"']")


def install_command(extra: str) -> str:
    """Return the command that adds an extra to this environment.

    It names the extra's packages. ``pip install 'ottla[extra]'`` would look for Ottla on PyPI, where it is not.
    """
    from importlib import metadata

    try:
        requirements = metadata.requires("ottla") or []
    except metadata.PackageNotFoundError:
        requirements = []
    packages = [found[1] for each in requirements if (found := _REQUIREMENT.fullmatch(each)) and found[2] == extra]
    command = shlex.join([sys.executable, "-m", "pip", "install", *(packages or [f".[{extra}]"])])
    return command if packages else f"{command} (in a clone of Ottla)"


def missing_extra(package: str, extra: str) -> ConfigError:
    """Build the error for a package of an extra that is not installed."""
    return ConfigError(f"{package} is not installed.", hint=f"Install the extra `{extra}`: {install_command(extra)}")
