"""The frozen releases, and what they have recorded."""

import json
from pathlib import Path

HERE = Path(__file__).parent
COMMITS = sorted(path.parent.name for path in HERE.glob("*/program.py"))
TYPED_RECORDS = {path.parent.name: json.loads(path.read_text()) for path in sorted(HERE.glob("*/typed_records.json"))}
