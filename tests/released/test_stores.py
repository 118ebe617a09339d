"""This version continues the tables and joins of a release. stores.py has the application and its earlier records."""

import itertools
import shutil

import pytest

from .releases import LAST, with_recording
from .stores import APP, OUTPUTS, process
from .workspace import opened

pytestmark = [pytest.mark.slow, pytest.mark.processes]

NEW_INPUTS = {
    "prices": [("jar", "7", 10)],
    "stock": [("cup", "some", 11)],
    "sales": [("cup", "s2", 12), ("pot", "s3", 13)],
    "homes": [("ann", "rome", 10), ("eve", "bern", 11)],
    "transfers": [("eur", "t2", 10), ("eur", "t3", 30)],
    "offers": [("eve", "last", 110)],
    "visits": [("ann", "v2", 120), ("bob", "v3", 121)],
    "orders": [("prepaid", "o4", 10), ("last", "o5", 200)],
    "payments": [("open", "p3", 11), ("last", "p4", 200), ("unpaid", "p5", 201)],
}
NEW_OUTPUTS = {
    "table-join": [("cup", "s2+5"), ("pot", "s3+None")],  # the pot stays deleted
    "table-table-join": [("jar", "7+few"), ("cup", "5+some")],
    "foreign-key-join": [("ann", "rome+IT"), ("eve", "bern+CH")],
    "grouped-table": [("oslo", None), ("rome", "2"), ("bern", "1")],
    "versioned-join": [("eur", "t2+old"), ("eur", "t3+new")],
    "ttl-join": [("ann", "v2+None"), ("bob", "v3+late")],
    # The order o1 has had its match, so only o3 is reported as unmatched.
    "interval-join": [("prepaid", "o4+p2"), ("open", "o2+p3"), ("unpaid", "o3+None"), ("last", "o5+p4")],
    "window-join": [("prepaid", "o4+p2"), ("open", "o2+p3"), ("last", "o5+p4")],
    "unbounded-join": [("prepaid", "o4+p2"), ("open", "o2+p3"), ("unpaid", "o3+p5"), ("last", "o5+p4")],
}
QUICK = [
    (LAST, "files", "recorded"),
    (LAST, "changelogs", "recorded"),
    ("c749584b", "files", "newest"),
    ("c749584b", "changelogs", "newest"),
]
CASES = [
    pytest.param(*case, marks=() if case in QUICK else pytest.mark.nightly)
    for case in itertools.product(with_recording("streams"), ("files", "changelogs"), ("recorded", "newest"))
    if case[0] == LAST or case[2] == "newest"
]


@pytest.mark.parametrize(("commit", "state", "level"), CASES)
def test_new_records_are_joined_with_the_recorded_ones(commit, state, level):
    with opened(commit, "streams") as workspace, workspace.node() as node:
        (workspace.directory / "shop.py").write_text(APP)  # with the grace periods that this version needs
        if state == "changelogs":
            shutil.rmtree(workspace.directory / "stores")
        if level == "newest":
            workspace.finalize(node)
        process(workspace, node, NEW_INPUTS, {topic: OUTPUTS[topic] + NEW_OUTPUTS[topic] for topic in OUTPUTS})
