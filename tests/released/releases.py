"""The frozen releases, and what they have recorded."""

import json
from pathlib import Path

HERE = Path(__file__).parent
COMMITS = sorted(path.parent.name for path in HERE.glob("*/program.py"))
TYPED_RECORDS = json.loads((Path(__file__).parent / "6f1a666/typed_records.json").read_text())
