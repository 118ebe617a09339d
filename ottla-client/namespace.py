"""Finds Ottla's packages in an environment that has the distribution ``ottla-client``.

Installers let two distributions overwrite and delete each other's files. So ``ottla-client`` keeps its packages in
``ottla_client/ottla``, and shares no file with the full distribution. This module is installed as
``ottla/__init__.py``, which that one lacks. It chooses the packages of one distribution: the full one, if installed.
"""

import os
import sys
import warnings


def _is_full_installation(directory: str) -> bool:
    """A clone named ``ottla`` in the working directory is none: the libraries of nodes may be missing."""
    is_clone = os.path.isfile(os.path.join(directory, "setup.cfg"))
    return not is_clone and os.path.isfile(os.path.join(directory, "broker", "__init__.py"))


def _version(directory: str) -> str:
    names: dict[str, str] = {}
    with open(os.path.join(directory, "client", "version.py"), "rb") as source:
        exec(source.read(), names)  # an import would bind ottla.client to this directory
    return names["VERSION"]


def _packages() -> str:
    client = os.path.join(os.path.dirname(os.path.dirname(__file__)), "ottla_client", "ottla")
    candidates = (os.path.abspath(os.path.join(entry, "ottla")) for entry in sys.path)
    full = next(filter(_is_full_installation, candidates), None)
    if full is not None and _version(full) != _version(client):
        warnings.warn(
            f"ottla {_version(full)} and ottla-client {_version(client)} are both installed. This program uses the SDK "
            f"of ottla {_version(full)}, in {full}. Install the same version of both, or uninstall one of them.",
            RuntimeWarning,
            stacklevel=3,
        )
    return full or client


sys.modules[__name__].__path__[:] = [_packages()]
