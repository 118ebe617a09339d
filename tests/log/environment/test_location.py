"""The location of a directory tells it from its copies."""

import shutil
from pathlib import Path

from ottla.log.environment.storage import SystemStorage


def test_a_copy_has_another_location_even_at_the_same_path(tmp_path: Path) -> None:
    storage, data = SystemStorage(), tmp_path / "data"
    data.mkdir()
    location = storage.location_of(data)
    (data / "file").touch()
    (tmp_path / "link").symlink_to(data)
    assert storage.location_of(data) == storage.location_of(tmp_path / "link") == location
    shutil.copytree(data.rename(tmp_path / "original"), data)
    assert storage.location_of(data) != location
