"""Spans and metrics of OpenTelemetry, from the sender of a record to its reader, with both SDKs."""

from collections.abc import Iterator

import pytest

pytest.importorskip("opentelemetry.sdk", reason="OpenTelemetry is not installed")
from opentelemetry import metrics, trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import ottla.client as ottla
from ottla.client import sync
from ottla.client.instrumentation import instrument, processing
from ottla.client.runtime import spans as sdk_spans, traces
from ottla.client.testing import LocalCluster, cluster

pytestmark = pytest.mark.slow

SPANS = InMemorySpanExporter()


@pytest.fixture
def servers() -> Iterator[LocalCluster]:
    with cluster() as running:
        with sync.connect(running) as client:
            client.admin.create_topic("orders", partitions=1)
        yield running


@pytest.fixture(autouse=True)
def figures(monkeypatch: pytest.MonkeyPatch) -> Iterator[InMemoryMetricReader]:
    figures = InMemoryMetricReader()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(SPANS))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    monkeypatch.setattr(metrics, "get_meter", MeterProvider([figures], shutdown_on_exit=False).get_meter)
    monkeypatch.setattr(sdk_spans, "_tools", sdk_spans._Instruments())
    monkeypatch.setattr(traces, "is_instrumented", False)
    yield figures
    SPANS.clear()


def spans() -> dict[str, ReadableSpan]:
    return {span.name: span for span in SPANS.get_finished_spans()}


async def test_a_trace_leads_from_the_sender_to_the_reader(servers: LocalCluster) -> None:
    async with instrument(ottla.connect(servers)) as client:
        async with client.producer() as producer:
            sent = await producer.send("orders", b"tea", headers={"h": b"v"})
        async with client.consumer("orders", group="billing", start="earliest") as consumer:
            record = await anext(consumer)
            with processing(record, group="billing"):
                pass
            await consumer.commit()
    found = spans()
    sending, work = found["send orders"], found["process orders"]
    assert sending.attributes["messaging.kafka.offset"] == sent.offset
    assert work.context.trace_id == sending.context.trace_id
    assert work.parent.span_id == sending.context.span_id
    assert found["commit"].attributes["messaging.consumer.group.name"] == "billing"
    assert [name for name, _ in record.headers] == ["h", "traceparent"]


def test_the_blocking_sdk_and_batches(servers: LocalCluster, figures: InMemoryMetricReader) -> None:
    with instrument(sync.connect(servers)) as client, client.producer() as producer:
        sent = [producer.send_nowait("orders", b"%d" % number) for number in range(3)]
        offsets = [future.result().offset for future in sent]
        with pytest.raises(ottla.RecordTooLarge):
            producer.send("large", bytes(3_000_000))
        with client.consumer("orders", start=offsets[0]) as consumer:
            records = list(consumer.read_to_end())
            with pytest.raises(ZeroDivisionError), processing(records):
                _ = 1 / 0
    found = SPANS.get_finished_spans()
    sends = [span for span in found if span.name == "send orders"]
    work = spans()["process orders"]
    assert {link.context.span_id for link in work.links} == {span.context.span_id for span in sends}
    assert work.attributes["messaging.batch.message_count"] == 3
    assert spans()["send large"].attributes["error.type"] == "RecordTooLarge"
    data = figures.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    counts = {each.name: sum(getattr(point, "value", 0) for point in each.data.data_points) for each in data}
    assert (counts["messaging.client.sent.messages"], counts["messaging.client.consumed.messages"]) == (3, 3)


def test_a_blocking_commit_has_a_span(servers: LocalCluster) -> None:
    with instrument(sync.connect(servers)) as client, client.consumer("orders", group="blocking") as consumer:
        consumer.commit()
    assert spans()["commit"].attributes["messaging.consumer.group.name"] == "blocking"


@pytest.mark.parametrize("kind", ["consumer", "queue"])
async def test_a_configured_program_needs_no_wrapper_and_gets_no_second_span_from_one(servers, monkeypatch, kind):
    async with ottla.connect(servers) as client, client.producer() as producer:
        await producer.send("orders", b"untraced")
        assert not spans()
        monkeypatch.setattr(trace, "_TRACER_PROVIDER", TracerProvider())
        await producer.send_columns("orders", iter([b"tea", b"milk"]))
        async with client.transaction("shop") as transaction:
            transaction.send_nowait("orders", b"bread")
        async with getattr(client, kind)("orders", group=kind) as reader:
            await reader.run(lambda item: item.value == b"bread" and reader.stop(), concurrency=1, around=processing)
    found = SPANS.get_finished_spans()
    columns, single = (span.context.span_id for span in found if span.name == "send orders")
    parents = [span.parent and span.parent.span_id for span in found if span.name == "process orders"]
    assert parents == [None, columns, columns, single]
