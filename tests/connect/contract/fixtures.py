"""The servers that the stories of a module share, and the tier of each row."""

import pytest

from .services import Services
from .workers import fork_server

COSTLY = {"dlt", "opensearch", "elasticsearch", "kafka"}
REAL_SYSTEMS = {"postgres", "redis", "mqtt", "opensearch", "elasticsearch"}


@pytest.fixture(scope="module")
def services():
    with Services() as started:
        yield started


@pytest.fixture(scope="module")
def forks():
    with fork_server() as server:
        yield server


def case(kinds, *values, id, nightly=False):
    """Return the parameters of a story, with the markers that its connectors need."""
    marks = [pytest.mark.real_system if REAL_SYSTEMS.intersection(kinds) else pytest.mark.slow]
    marks += [pytest.mark.nightly] if nightly or COSTLY.intersection(kinds) else []
    return pytest.param(kinds, *values, id=id, marks=marks)


def families(rows):
    """Divide rows into those that can share a story, since they have the same needs."""
    costly = {kind: [kind] for kind in rows if kind in COSTLY}
    local = [kind for kind in rows if kind not in COSTLY | REAL_SYSTEMS]
    return {"local": local, "servers": [kind for kind in rows if kind in REAL_SYSTEMS - COSTLY], **costly}
