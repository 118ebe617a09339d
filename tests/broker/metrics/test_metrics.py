"""Figures that fast code counts in plain numbers appear as metrics in a scrape."""

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.parser import text_string_to_metric_families

from ottla.broker.metrics.node_metrics import Metrics
from ottla.common.scheduling import AT_ONCE


async def samples(metrics: Metrics) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    families = text_string_to_metric_families((await metrics.exposition_in_turns()).decode())
    return {(s.name, tuple(sorted(s.labels.items()))): s.value for family in families for s in family.samples}


async def test_bytes_are_exported_as_counters() -> None:
    metrics = Metrics()
    metrics.bytes_in += 7
    metrics.bytes_to_consumers += 3
    metrics.bytes_to_replicas += 5
    found = await samples(metrics)
    assert found["ottla_produce_bytes_total", ()] == 7
    assert found["ottla_fetch_bytes_total", (("to", "consumer"),)] == 3
    assert found["ottla_fetch_bytes_total", (("to", "replica"),)] == 5


async def test_durations_are_exported_as_a_histogram_whose_counts_only_rise() -> None:
    metrics = Metrics()
    for seconds in (0.0001, 0.0005, 0.002, 3.0, 60.0):
        metrics.answered("produce", seconds)
    metrics.answered("fetch", 1.0)
    found = await samples(metrics)
    name, produce = "ottla_request_seconds_bucket", ("api", "produce")
    counts = {
        le: found[name, (produce, ("le", le))] for le in ("0.0005", "0.001", "0.0025", "2.5", "5.0", "10.0", "+Inf")
    }
    assert counts == {"0.0005": 2, "0.001": 2, "0.0025": 3, "2.5": 3, "5.0": 4, "10.0": 4, "+Inf": 5}
    assert found["ottla_request_seconds_count", (produce,)] == 5
    assert abs(found["ottla_request_seconds_sum", (produce,)] - 63.0026) < 1e-9
    assert found["ottla_request_seconds_count", (("api", "fetch"),)] == 1


async def test_a_family_with_many_samples_is_written_in_pieces() -> None:
    class Many:
        def collect(self):
            family = GaugeMetricFamily("many", "Two\nlines", labels=["number"])
            for number in range(2 * AT_ONCE + 1):
                family.add_metric([str(number)], number)
            return [family]

    metrics, alone = Metrics(), CollectorRegistry()
    metrics.registry.register(Many())
    alone.register(Many())
    assert (await metrics.exposition_in_turns()).endswith(generate_latest(alone))
    assert max(piece.count(b"\n") for piece in metrics._pieces()) == AT_ONCE + 2
