"""Compares what ``plan`` says about a stopped application with the model."""

from typing import Any

from .model import Model, operators_of, stores_of
from .programs import Pipeline, Release


def check_plan(model: Model, release: Release, rows: list[Any], refusals: list[Any]) -> None:
    operators = {name: each for name, each in operators_of(release).items() if stores_of(name, each)}
    changed = [name for name, each in operators.items() if name == each.name and model.is_changed(name, each)]
    ahead = [name for name, each in operators.items() if model.is_ahead(name, each.inputs)]
    assert bool(refusals) == bool(changed or ahead), f"plan refuses {refusals}; changed: {changed}, ahead: {ahead}"
    if refusals:
        return
    stores = {row.name: row for row in rows if row.what == "store"}
    for table in release.tables:
        assert stores[table].outcome != "has a gap", f"plan leaves a table incomplete: {stores[table]}"
    for name, pipeline in operators.items():
        _check_operator(model, name, pipeline, [stores[store] for store in stores_of(name, pipeline)])
    for name in model.operators.keys() - operators.keys():
        for store in stores_of(name, model.operators[name].pipeline):
            assert getattr(stores.get(store), "outcome", None) == "is dropped", f"plan does not drop {store}: {rows}"


def _check_operator(model: Model, name: str, pipeline: Pipeline, rows: list[Any]) -> None:
    missed = {record.id for record in model.missed(name, pipeline.inputs)}
    named = {
        record.id
        for row in rows
        for topic, partition, begin, end in row.missing
        for record in model.records([topic])
        if record.partition == partition and begin <= record.offset < end
    }
    if name not in model.operators:
        outcomes = {"begins empty"}
    elif model.operators[name].is_drained:
        outcomes = {"continues", "has a gap"} if missed else {"continues"}
    else:
        assert named >= missed, f"plan does not name the missed records {sorted(missed - named)}: {rows}"
        return
    assert named == missed, f"plan names the records {sorted(named)}, but {name} misses {sorted(missed)}: {rows}"
    assert {row.outcome for row in rows} <= outcomes, f"plan should say {outcomes}: {rows}"
