from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.chaos.proc.sandbox import why_not

from .host import Host


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    if reason := why_not():
        pytest.skip(reason)
    with closing(Host(tmp_path)) as running:
        yield running
