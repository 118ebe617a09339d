"""Records a Streams application with every kind of window and aggregate, and with closed and open windows of each.

A record's value is its event time, in seconds since START_MS. The expected results come from the definitions of the
windows. The program is not part of the recording, so it can follow changes of the API, but not rename its stores.
"""

import json
from collections import defaultdict
from statistics import fmean

from .stores import START_MS

GRACE_S = 10
APP = f"""
from ottla.streams import *

app = App("meters", wall_clock=False)
readings = app.stream("readings", key=str, value=int)
FIGURES = dict(n=Count(), sum=Sum(), mean=Mean(), min=Min(), max=Max(), first=First(), last=Last())
FIGURES |= dict(distinct=Distinct(), values=Collect(), top=Top(2))
AFTER = dict(grace={GRACE_S}, keep="1h")
WINDOWED = dict(
    tumbling=readings.window(tumbling("1m", **AFTER)),
    hopping=readings.window(hopping("1m", every="20s", **AFTER)),
    calendar=readings.window(calendar("day", **AFTER)),
    until=readings.window(until(lambda second: {START_MS} + (second // 50 + 1) * 50_000, **AFTER)),
    sliding=readings.window(sliding("30s", **AFTER)),
    session=readings.window(session(gap="30s", **AFTER)),
    triples=readings.window(tumbling(records=3)),
    all_keys=readings.window_all(tumbling("1m", **AFTER)),
)
results = {{name: windowed.agg(name, **FIGURES) for name, windowed in WINDOWED.items()}}
for name in results:
    results[name].final().to(name)
results["tumbling"].changes().to("changes")
results["tumbling"].top("ranking", 1, by="max").final().to("ranking")
"""
READINGS = [("ann", -3599), ("ann", 1), ("bob", 5), ("ann", 21), ("ann", 61), ("bob", 72), ("ann", 95), ("bob", 101)]


def _grouped(readings, ends_of):
    windows = defaultdict(list)
    for key, second in readings:
        for end in ends_of(second):
            windows[key, end].append(second)
    return [(key, end, seconds) for (key, end), seconds in windows.items()]


def _fixed(readings, size, every):
    return _grouped(readings, lambda second: range(second // every * every + every, second + size + 1, every))


def windows_of(readings):
    """Return the windows of each kind as their key, end and values. The readings of a key are in order."""
    by_key = _grouped(readings, lambda _: [None])
    sessions, triples = [], []
    for key, _, seconds in by_key:
        starts = [n for n, second in enumerate(seconds) if n == 0 or second - seconds[n - 1] > 30]
        sessions += [
            (key, seconds[b - 1] + 30, seconds[a:b]) for a, b in zip(starts, [*starts[1:], len(seconds)], strict=True)
        ]
        triples += [(key, float("-inf"), seconds[n : n + 3]) for n in range(0, len(seconds) - 2, 3)]
    return {
        "tumbling": _fixed(readings, 60, 60),
        "hopping": _fixed(readings, 60, 20),
        "calendar": _fixed(readings, 86_400, 86_400),
        "until": _fixed(readings, 50, 50),
        "sliding": [
            (key, end, [s for s in seconds if end - 30 < s <= end]) for key, _, seconds in by_key for end in seconds
        ],
        "session": sessions,
        "triples": triples,
        "all_keys": _fixed([("all", second) for _, second in readings], 60, 60),
    }


def _figures(values):
    figures = {"n": len(values), "sum": sum(values), "mean": fmean(values), "min": min(values), "max": max(values)}
    figures |= {"first": values[0], "last": values[-1], "distinct": len(set(values)), "values": values}
    return figures | {"top": sorted(values, reverse=True)[:2]}


def results_of(readings):
    """Return the keys and values that each output must have after these readings."""
    windows, closed_until = windows_of(readings), max(second for _, second in readings) - GRACE_S
    results = {
        kind: [(key, _figures(values)) for key, end, values in each if end < closed_until]
        for kind, each in windows.items()
    }
    minutes = windows["tumbling"]
    results["changes"] = [(key, _figures(values[: n + 1])) for key, _, values in minutes for n in range(len(values))]
    ranked = sorted(minutes, key=lambda window: max(window[2]))
    best = {end: [[key, _figures(values)]] for key, end, values in ranked if end < closed_until}
    return results | {"ranking": [("all", ranking) for ranking in best.values()]}


def process(workspace, node, readings, expected):
    """Send the readings, run the application, and require exactly these results."""

    def outputs(topic):
        return [(record.key, json.loads(record.value)) for record in node.records(topic, key=str)]

    def ordered(pairs):
        return sorted(json.dumps(pair, sort_keys=True) for pair in pairs)

    with node.client.producer(key=str, value=int) as producer:
        for key, second in readings:
            producer.send("readings", second, key=key, timestamp_ms=START_MS + 1000 * second)
    (program := workspace.directory / "meters.py").write_text(APP)
    with workspace.running("streams", f"streams run meters.py --data stores --http off --servers {node.http}"):
        for topic, pairs in expected.items():
            workspace.wait_until(
                lambda topic=topic: outputs(topic),
                f"{topic} has {pairs}",
                lambda found, pairs=pairs: len(found) >= len(pairs),
            )
    program.unlink()
    for topic, pairs in expected.items():
        assert ordered(outputs(topic)) == ordered(pairs), topic


def record(workspace):
    with workspace.node() as node:
        node.keep_records()
        node.create("readings", *results_of(READINGS))
        process(workspace, node, READINGS, results_of(READINGS))
