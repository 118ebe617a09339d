"""Makes a test cluster the default one, so that the code under test cannot reach a real cluster by accident.

The override is the variable OTTLA_SERVERS, since commands and other child processes inherit that.
"""

import os

from ..errors import ConfigError

_test_servers: list[str] = []
"""The servers of the running test clusters. The last ones are the default."""
_original: list[str | None] = []
"""While a test cluster runs, the value that OTTLA_SERVERS had before."""


def begin_override(servers: str) -> None:
    """Make these servers the default."""
    if not _test_servers:
        _original[:] = [os.environ.get("OTTLA_SERVERS")]
    _test_servers.append(servers)
    os.environ["OTTLA_SERVERS"] = servers


def end_override(servers: str) -> None:
    """Undo ``begin_override``, if it was called. Clusters may end in any order."""
    if servers not in _test_servers:
        return
    _test_servers.remove(servers)
    if (earlier := (_test_servers or _original)[-1]) is None:
        os.environ.pop("OTTLA_SERVERS", None)
    else:
        os.environ["OTTLA_SERVERS"] = earlier


def is_overridden() -> bool:
    """Return whether a test cluster runs."""
    return bool(_test_servers)


def refuse_in_test() -> None:
    """Raise ConfigError while a test cluster runs. This is for a client that has chosen the default cluster before."""
    if _test_servers:
        raise ConfigError(
            "this client was created without an address before the test cluster started, so it would use a real one.",
            hint="Call connect() when the client is first needed, not at import. To use that cluster, name it.",
        )
