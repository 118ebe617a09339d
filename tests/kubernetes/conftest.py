import pytest

from .control_plane import MISSING, PREFIX


@pytest.fixture(autouse=True)
def _installed() -> None:
    if not PREFIX:
        pytest.skip(MISSING)
