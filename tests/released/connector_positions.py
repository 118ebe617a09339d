"""Runs many connectors in one process, in rounds. Each round gives every connector ROWS further numbered rows.

The release runs two rounds, so that its positions are beyond a first snapshot, file or page. Then the recorder makes
a lost position visible. It deletes the last rows of the sinks that upsert. And where the position is in the
destination, it moves the group back in one of the two partitions, as if the sink had crashed before its commit.

In some histories, the release also moves to a second cluster, by a restore or by a switch. Neither loses a record.
"""

import json
import shutil
import tarfile
import tomllib
from contextlib import ExitStack
from functools import partial
from operator import eq, ne

from .connector_cases import IN_FILES, Sink, Source, Systems, ids_in, send_rows
from .mirrors import mirroring, wait_for_cut
from .releases import archive_of

FILE = "connectors.toml"
ROWS, RECORDED_ROUNDS = 4, 2
DELETED_ROWS = range(RECORDED_ROUNDS * ROWS)[-2:]
"""The last recorded row of each partition."""
MARKER = -1
"""A row that is not counted. Acknowledgements keep their order, so it shields the rows before it from a repetition."""
HISTORIES = {
    "connectors": "run run expose",
    "connectors_restored": "run restore run expose",
    "connectors_restored_idle": "run run expose restore",
    "connectors_switched": "run switch run expose",
    "connectors_switched_idle": "run run expose switch",
}
"""The steps of each recording. After an idle one, the positions are still those of the first cluster."""
FIRST, SECOND = 0, 3
"""The numbers of the clusters. The cases use the ports between theirs."""


def recorded(commit, recording):
    """Return the cases that the recording of a release has."""
    with tarfile.open(archive_of(commit, recording)) as stored:
        return {name: IN_FILES[name] for name in tomllib.load(stored.extractfile(f"./{FILE}"))}


class Connectors:
    def __init__(self, systems, cases, recording):
        self.workspace, self.steps = systems.workspace, HISTORIES[recording].split()
        self.uses = {name: use for name, (use, _) in cases.items()}
        self.cases = {name: case(systems, name) for name, (_, case) in cases.items()}
        self.sources = {name: case for name, case in self.cases.items() if isinstance(case, Source)}
        self.sinks = {name: case for name, case in self.cases.items() if isinstance(case, Sink)}

    def record(self):
        """Do the work of the release."""
        self._write_settings()
        with ExitStack() as clusters:
            node = self._new_cluster(clusters, FIRST)
            node.create(*self.cases, partitions=2)
            for case in self.cases.values():
                if case.prepare:
                    case.prepare()
            rounds = iter(range(RECORDED_ROUNDS))
            for step in self.steps:
                if step == "run":
                    self._run_round(node, next(rounds))
                elif step == "expose":
                    self._expose_lost_positions(node)
                else:
                    first, node = node, self._new_cluster(clusters, SECOND)
                    {"restore": self._restore, "switch": self._switch}[step](first, node)
        if "restore" in self.steps:
            shutil.rmtree(self.workspace.directory / f"cluster-{FIRST}")

    def assert_continue(self):
        """Run a round before the finalization, one after it, and one after a switch back if there is a standby.

        No row may be lost or repeated.
        """
        file = self.workspace.directory / FILE  # the changelog's upgrade step for sqlite-source
        file.write_text(file.read_text().replace("[table_by_rowid]\n", "[table_by_rowid]\nappend_only = true\n"))
        has_moved = not {"restore", "switch"}.isdisjoint(self.steps)
        with self.workspace.node(SECOND if has_moved else FIRST) as node:
            self._run_round(node, RECORDED_ROUNDS)
            self.workspace.finalize(node)
            self._run_round(node, RECORDED_ROUNDS + 1)
            if "switch" in self.steps:
                with self.workspace.node(FIRST) as standby:
                    self.workspace.finalize(standby)
                    with mirroring(self.workspace, standby, node):  # it copies in the direction that the roles require
                        wait_for_cut(self.workspace, standby)
                        self.workspace.ottla(standby, "mirror switch -y")
                    self._run_round(standby, RECORDED_ROUNDS + 2)

    def _new_cluster(self, clusters, number):
        node = clusters.enter_context(self.workspace.node(number))
        node.keep_records()
        return node

    def _restore(self, first, second):
        self.workspace.ottla(first, "backup create backup")
        self.workspace.ottla(second, "backup restore backup")
        shutil.rmtree(self.workspace.directory / "backup")

    def _switch(self, first, second):
        with mirroring(self.workspace, first, second):
            self.workspace.wait_until(lambda: set(self.cases) <= set(second.topics()), "the copy has begun")
            wait_for_cut(self.workspace, second)
            self.workspace.ottla(second, "mirror switch -y")

    def _expose_lost_positions(self, node):
        for name, sink in self.sinks.items():
            if sink.stores_position:
                self.workspace.ottla(node, f"group seek connect-{name} --to {name}:1:1 -y")
            for number in DELETED_ROWS if sink.delete_row else ():
                sink.delete_row(number)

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


def record(recording, workspace):
    with Systems(workspace) as systems:
        Connectors(systems, IN_FILES, recording).record()
