"""``python -m pytest -p tests.helpers.lowered_bounds PATH`` runs tests with lowered bounds of messages and pages.

A small cluster then meets what otherwise only one with many thousand partitions does. The bounds are part of the
messages' types, and other modules copy them at their import. So they are replaced in the source while it is imported,
and this module must be imported before Ottla's. Only the nodes of ``ottla.client.testing.cluster`` are affected.

Add each bound that its senders must split for. Real limits, which docs/reference/limits.md lists, keep their values.
"""

import ast
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType
from typing import Any

LOWERED = {
    "ottla.protocol.message": {"MAX_REQUEST_PARTITIONS": 4, "FEW_MAX": 3},
    "ottla.protocol.admin": {"MAX_PARTITION_ENTRIES": 3},
    "ottla.protocol.jobs": {"JOBS_MAX": 5},
    "ottla.protocol.primitives": {"ELEMENTS_MAX": 12},
    "ottla.protocol.security.requests": {"AT_ONCE": 3},
    "ottla.broker.coordinator.schemas.reads": {"LISTED_MAX": 3},
    "ottla.broker.coordinator.share.persister": {"OPERATIONS_MAX": 3},
    "ottla.broker.progress.metrics": {"COLLECTED_GROUPS_MAX": 1, "COLLECTED_OFFSETS_MAX": 4},
    "ottla.broker.kafka.apis.describe_cluster": {"PAGE_PARTITIONS_MAX": 4},
    "ottla.broker.kafka.apis.offset_commit": {"NAMED_MAX": 4},
    "ottla.broker.kafka.codec.messages": {"GROUP_ELEMENTS_MAX": 12},
    "ottla.broker.peers.coordinator_messages": {"OPERATIONS_MAX": 3, "MARKERS_MAX": 3, "FIND_MAX": 3},
    "ottla.broker.replication.replica_session": {"RESPONSE_PARTITIONS_MAX": 3},
    "ottla.broker.kafka.apis.configs": {"CHANGES_AT_ONCE": 2},
    "ottla.cli.records.consume": {"TOPICS_AT_ONCE": 2},
    "ottla.client.administration.offset_targets": {"TOPICS_AT_ONCE": 2},
    "ottla.client.cluster.topic_cache": {"GONE_MAX": 3},
    "ottla.raft.metadata.commands": {"MAX_ISR_CHANGES": 3},
}
"""The lowered constants of each module."""


class _LoweringLoader(SourceFileLoader):
    def get_code(self, fullname: str) -> CodeType:
        """Compile the changed source. Cached bytecode is neither read nor written."""
        tree, missing = ast.parse(self.get_data(self.path)), dict(LOWERED[fullname])
        for statement in tree.body:
            if isinstance(statement, ast.Assign) and (name := ast.unparse(statement.targets[0])) in missing:
                statement.value = ast.copy_location(ast.Constant(missing.pop(name)), statement.value)
        assert not missing, f"{fullname} does not define {', '.join(missing)}"
        return compile(tree, self.path, "exec", dont_inherit=True)


class _LoweringFinder:
    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: Any = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in LOWERED else None
        if spec is not None and spec.origin is not None:
            directory = spec.origin.rpartition("/")[0]  # the origin may be a compiled extension
            spec.origin = f"{directory}/{name.rpartition('.')[2]}.py"
            spec.loader = _LoweringLoader(name, spec.origin)
        return spec


assert not LOWERED.keys() & sys.modules.keys(), (
    "give -p tests.helpers.lowered_bounds to pytest, so that it is imported first"
)
sys.meta_path.insert(0, _LoweringFinder)
