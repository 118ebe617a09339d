"""Every connector against single events, pairs of events, and longer random histories. See __init__.py."""

import inspect
from random import Random

import pytest

from ottla.connect import Sink, Source, Strategy
from ottla.connect.configuration import BUILT_IN, find_connector
from ottla.connect.workers import file_stream
from tests.connect.contract.destinations import SINKS
from tests.connect.contract.fixtures import case, families, forks, services
from tests.connect.contract.histories import SINK_EVENTS, SOURCE_EVENTS, directed, generated
from tests.connect.contract.origins import SOURCES
from tests.connect.contract.sink_stories import SinkStory
from tests.connect.contract.source_stories import SourceStory

__all__ = ["forks", "services"]  # fixtures

SIDES = {"sinks": (SinkStory, SINKS, SINK_EVENTS), "sources": (SourceStory, SOURCES, SOURCE_EVENTS)}
QUICK = (
    ("sinks", "files objects redis", "second_sink yesterday renamed idle:emptied"),
    ("sinks", "parquet postgres http", "failback grown_behind+killed overtaken_expired"),
    ("sinks", "upsert by_id plain", "cluster_restored poison+transactions"),
    ("sinks", "iceberg parquet_objects by_checkpoint", "zombie recreated_renamed"),
    ("sinks", "sqlite by_checkpoint by_group", "rewound skipped two_tasks cluster_new"),
    ("sinks", "objects sqlite", "cluster_restored+overtaken moved_back outage grown idle:restart"),
    ("sinks", "files sqlite by_id", "rolled_back copied_five_times+expired"),
    ("sinks", "singer file_stream", "recreated+killed"),
    ("sources", "files postgres poll", "topic_restored other_origin"),
    ("sources", "sqlite redis guide", "topic_deleted+killed origin_replaced"),
    ("sources", "outbox webhook mqtt singer file_stream", "killed"),
    ("sources", "sqlite", "rolled_back copied_five_times"),
    ("sources", "postgres outbox", "failed_over_behind idle:switched"),
)
"""The connectors and events for each change. All other cells are nightly."""
WHILE_IDLE = {"recreated", "grown", "emptied", "yesterday", "transactions", "compacted", "topic_deleted"}
WHILE_IDLE |= {"switched", "switched_twice", "failed_over", "failed_over_behind"}
FEW = {"killed", "poison", "outage", "recreated", "topic_restored", "topic_deleted", "other_origin", "origin_replaced"}
"""The single events for dlt, whose runs take seconds, and for the second name of the search sink."""
FOUND = ("recreated+overtaken", "cluster_restored+overtaken", "grown idle:restart", "failback+failback")
"""Pairs in which sinks have been wrong."""
FOUND_IN_SINKS = {
    "renamed_twice": ("by_id", "send run rename run mirror promote send run fail_back rename send run"),
    "outage_of_two_topics": ("upsert", "add_topic send run outage send_one run"),
    "renamed_after_growth": ("sqlite", "send send run grow update run trim_written rename run"),
    "moved_back_after_growth": ("sqlite", "send run grow update run move_back run move_back run move_back run"),
    "switched_after_restore": ("by_id", "send run send backup run restore_cluster switch send run"),
    "restored_twice": ("by_id", "send run send backup run restore_cluster backup restore_cluster send run"),
    "newer_backup_after_older": (
        "by_checkpoint sqlite files parquet objects",
        "send run backup send backup run send run other_backup restore_cluster run other_backup restore_cluster run",
    ),
    "switched_in_write": ("by_group by_checkpoint", "send run mirror_pair send switch_in_write run"),
    "expired_between_switches": ("by_checkpoint", "send run expire switch switch switch send run"),
}
"""Longer histories in which sinks have been wrong."""
FOUND_IN_SOURCES = {
    "grown_while_running": ("postgres", "send run start send grow update run send run start grow run send run"),
    "empty_other_origin": ("singer poll", "send_one run send kill run other_origin run other_origin send run"),
    "emptied_origin": ("singer poll", "send run replace_origin run start send run replace_origin send run"),
    "restored_between_copies": (
        "sqlite postgres",
        "send run mirror backup promote send run fail_back restore_topic backup restore_cluster run",
    ),
    "copied_twice": ("sqlite", "send run mirror promote mirror promote backup restore_cluster send run"),
    "stopped_without_position": ("outbox", "send run switch send run new_cluster send run"),
    "killed_after_warning": ("singer poll", "send run replace_origin send kill send kill run"),
}
"""Histories in which sources or their judge have been wrong."""
ROUTED = {
    "restart",
    "killed",
    "zombie",
    "added_topic",
    "yesterday",
    "renamed",
    "topic_restored",
    "failback",
    "switched",
}


def test_every_connector_has_a_row():
    classes = [kind for _, kind in inspect.getmembers(file_stream, inspect.isclass) if issubclass(kind, Sink | Source)]
    others = {f"{kind.__module__}:{kind.__name__}" for kind in classes if kind not in (Sink, Source)}
    assert {*BUILT_IN, *others} <= {row.use for row in (*SINKS.values(), *SOURCES.values())}
    custom = {find_connector(row.use).checkpoint_strategy for row in SINKS.values() if row.use.startswith("tests.")}
    assert custom == {None, *Strategy}


def directed_cases():
    for side, kinds, names in QUICK:
        story, _, events = SIDES[side]
        yield case(kinds.split(), story, directed(events, *names.split()), id=f"{side}-{kinds.replace(' ', '-')}")
    for name, (kinds, history) in FOUND_IN_SINKS.items():
        is_quick = name in ("renamed_after_growth", "switched_in_write")
        yield case(kinds.split(), SinkStory, history, id=f"sinks-found-{name}", nightly=not is_quick)
    for name, (kinds, history) in FOUND_IN_SOURCES.items():
        yield case(kinds.split(), SourceStory, history, id=f"sources-found-{name}", nightly=True)
    for side, (story, rows, events) in SIDES.items():
        histories = {name: directed(events, name) for name in events}
        histories |= {each.replace(" ", "_"): directed(events, *each.split()) for each in FOUND if side == "sinks"}
        histories |= {f"idle_{name}": directed(events, f"idle:{name}") for name in events if name in WHILE_IDLE}
        histories |= {f"routed_{name}": f"route {histories[name]}" for name in events if name in ROUTED}
        for family, kinds in families(rows).items():
            for name, history in histories.items():
                if name in FEW or family not in ("dlt", "elasticsearch"):
                    yield case(kinds, story, history, id=f"{side}-{family}-{name}", nightly=True)


@pytest.mark.parametrize(("kinds", "story", "history"), list(directed_cases()))
async def test_an_event_leaves_a_connector_right_or_stops_it(services, forks, tmp_path, kinds, story, history):
    await story(services, forks, tmp_path).play(kinds, history)


@pytest.mark.parametrize(
    ("kinds", "side", "workload"),
    [
        case(kinds, side, name, id=name, nightly=True)
        for side, (_, rows, _) in SIDES.items()
        for family, kinds in families(rows).items()
        for name in [f"{side}-{family}"]
    ],
)
async def test_a_history_leaves_a_connector_right_or_stops_it(services, forks, tmp_path, kinds, side, workload, seed):
    story, _, events = SIDES[side]
    history = generated(events, seed, length=2 if kinds == ["dlt"] else 6)  # each run of dlt takes seconds
    await story(services, forks, tmp_path, seed).play(Random(seed).sample(kinds, min(len(kinds), 6)), history)
