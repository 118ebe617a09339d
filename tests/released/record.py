"""Records work in progress with a release: a standby, a promoted cluster, Streams stores, and connectors' positions.

    python -m tests.released.record COMMIT

It takes the release from the project's history, and writes those archives that tests/released/COMMIT lacks.
"""

import sys
import tempfile
from pathlib import Path

from tests.upgrade.releases import Release

from . import connector_positions, mirrors, stores
from .workspace import archive_of, reserved

RECORDERS = {
    "standby": mirrors.record_standby,
    "promoted": mirrors.record_promoted,
    "streams": stores.record,
    "connectors": connector_positions.record,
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
