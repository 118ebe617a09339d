"""Runs many connectors in one process, in rounds. Each round gives every connector ROWS further numbered rows.

The release runs two rounds, so that its positions are beyond a first snapshot, file or page. Then the recorder makes
a lost position visible. It deletes the last rows of the sinks that upsert. And where the position is in the
destination, it moves the group back in one of the two partitions, as if the sink had crashed before its commit.
"""

import json
import tarfile
import tomllib
from functools import partial
from operator import eq, ne

from .connector_cases import IN_FILES, Sink, Source, Systems, ids_in, send_rows
from .workspace import archive_of

FILE = "connectors.toml"
ROWS, RECORDED_ROUNDS = 4, 2
DELETED_ROWS = range(RECORDED_ROUNDS * ROWS)[-2:]
"""The last recorded row of each partition."""
MARKER = -1
"""A row that is not counted. Acknowledgements keep their order, so it shields the rows before it from a repetition."""


def recorded(commit):
    """Return the cases that the recording of a release has."""
    with tarfile.open(archive_of(commit, "connectors")) as stored:
        return {name: IN_FILES[name] for name in tomllib.load(stored.extractfile(f"./{FILE}"))}


class Connectors:
    def __init__(self, systems, cases):
        self.workspace = systems.workspace
        self.uses = {name: use for name, (use, _) in cases.items()}
        self.cases = {name: case(systems, name) for name, (_, case) in cases.items()}
        self.sources = {name: case for name, case in self.cases.items() if isinstance(case, Source)}
        self.sinks = {name: case for name, case in self.cases.items() if isinstance(case, Sink)}

    def record(self):
        """Do the work of the release."""
        self._write_settings()
        with self.workspace.node() as node:
            node.client.admin.alter_broker_config(None, {"log.retention.ms": -1})
            node.create(*self.cases, partitions=2)
            for case in self.cases.values():
                if case.prepare:
                    case.prepare()
            for number in range(RECORDED_ROUNDS):
                self._run_round(node, number)
            for name, sink in self.sinks.items():
                if sink.stores_position:
                    self.workspace.ottla(node, f"group seek connect-{name} --to {name}:1:1 -y")
                for number in DELETED_ROWS if sink.delete_row else ():
                    sink.delete_row(number)

    def assert_continue(self):
        """Run a round before the finalization, and one after it. No row may be lost or repeated."""
        with self.workspace.node() as node:
            self._run_round(node, RECORDED_ROUNDS)
            self.workspace.finalize(node)
            self._run_round(node, RECORDED_ROUNDS + 1)

    def _write_settings(self):
        lines = []
        for name, case in self.cases.items():
            settings = {"use": self.uses[name], **case.settings} | ({"topics": name} if name in self.sinks else {})
            lines += [f"[{name}]", *(f"{key} = {json.dumps(value)}" for key, value in settings.items()), ""]
        (self.workspace.directory / FILE).write_text("\n".join(lines))

    def _run_round(self, node, number):
        """The rows come while the connectors are stopped, so one that began at the end would lose them."""
        rows, wait_until = range(number * ROWS, (number + 1) * ROWS), self.workspace.wait_until
        for name in self.sinks:
            send_rows(node, name, rows)
        for source in self.sources.values():
            if not source.must_run:
                source.add(rows)
        late = [name for name, source in self.sources.items() if source.stores_position_late]
        positions = {name: self._position(node, name) for name in late}
        with self.workspace.running("connect", f"connect run {FILE} --servers {node.http}"):
            for name, source in self.sources.items():
                if source.must_run:
                    source.add(rows)
                wait_until(partial(_ids, node, name), f"{name} has read {rows}", set(rows).issubset)
                if source.acknowledges_late:
                    source.add([marker := MARKER - number])
                    wait_until(partial(_ids, node, name), f"{name} has read its marker", {marker}.issubset)
            for name in self.sinks:
                ends = {(name, partition): end for partition, end in enumerate(node.end_offsets(name))}
                wait_until(partial(node.committed, f"connect-{name}"), f"{name} has committed", partial(eq, ends))
            for name, before in positions.items():
                wait_until(partial(self._position, node, name), f"{name} has stored its position", partial(ne, before))
        self._assert_each_row_once(node, range(rows.stop), DELETED_ROWS if number >= RECORDED_ROUNDS else ())

    def _position(self, node, name):
        return self.workspace.ottla(node, f"connect offsets {name} -o json", check=False)  # empty at first

    def _assert_each_row_once(self, node, rows, deleted):
        found = {name: sorted(each for each in _ids(node, name) if each > MARKER) for name in self.sources}
        found |= {
            name: sorted([*sink.ids(), *(deleted if sink.delete_row else ())]) for name, sink in self.sinks.items()
        }
        wrong = {name: ids for name, ids in found.items() if ids != list(rows)}
        assert not wrong, f"rows of {rows} are lost or repeated: {wrong}\n{self.workspace.logs()}"


def _ids(node, topic):
    return ids_in(record.value for record in node.records(topic))


def record(workspace):
    with Systems(workspace) as systems:
        Connectors(systems, IN_FILES).record()
