"""Records work in progress with a release: mirrors, Streams stores, connectors' positions, queues and credentials.

    python -m tests.released.record COMMIT

It takes the release from the project's history, and writes those archives that tests/released/COMMIT lacks.
"""

import sys
import tempfile
from functools import partial
from pathlib import Path

from tests.upgrade.releases import Release

from . import connector_positions, credentials, mirrors, queues, stores, windows
from .releases import archive_of
from .workspace import reserved

RECORDERS = {
    "standby": mirrors.record_standby,
    "promoted": mirrors.record_promoted,
    "streams": stores.record,
    "windows": windows.record,
    "queues": queues.record,
    "credentials": credentials.record,
    **{name: partial(connector_positions.record, name) for name in connector_positions.HISTORIES},
}


def main(commit: str) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        release = Release(commit, Path(temporary))
        for recording, record in RECORDERS.items():
            if not (archive := archive_of(commit, recording)).exists():
                with reserved(recording, release) as workspace:
                    record(workspace)
                    workspace.save(archive)
                print(f"{archive}: {archive.stat().st_size:,} bytes")


if __name__ == "__main__":
    main(*sys.argv[1:])
