"""A sample of the cluster's metrics that is built from the one before it equals a sum of the nodes' responses."""

import asyncio
from collections import Counter

from hypothesis import given, strategies as st
from msgspec import to_builtins

from ottla.broker.http.rest.cluster_metrics import build_sample
from ottla.protocol.nodes import KafkaMetricsResponse
from ottla.protocol.progress import Progress

SIZE, END, START = "kafka_log_log_size", "kafka_topic_partition_current_offset", "kafka_topic_partition_oldest_offset"
TOPICS = st.sampled_from("abc")
LINES = st.dictionaries(TOPICS.map('topic="{}"'.format), st.integers(0, 3))
ROWS = st.builds(lambda *it: Progress(*it[:2], None, "group", "behind", lag=it[2]), TOPICS, TOPICS, st.integers(0, 2))
RESPONSES = st.builds(
    KafkaMetricsResponse, st.dictionaries(st.sampled_from([SIZE, END, START]), LINES), st.lists(ROWS, max_size=3)
)


def expected_topics(responses):
    answered = [each for each in responses.values() if not isinstance(each, str)]
    sums, lags = Counter(), {}
    for response in answered:
        for family, lines in response.families.items():
            sums.update({(labels[7], family): value for labels, value in lines.items()})
        for row in response.progress:
            lags.setdefault(row.topic, {}).setdefault(row.group, row.lag)
    names = {name for name, _ in sums} | lags.keys()
    return {name: (sums[name, SIZE], sums[name, END] - sums[name, START], lags.get(name, {})) for name in names}


@given(st.lists(st.dictionaries(st.integers(1, 3), RESPONSES | st.just("silent")), min_size=2, max_size=5))
def test_each_sample_equals_its_responses_and_leaves_the_one_before_unchanged(polls):
    async def check():
        before = None
        for responses in polls:
            topics_before = to_builtins({} if before is None else before.topics)
            sample = await build_sample(responses, 0.0, before)
            found = {
                name: (each.bytes, each.records, {group: row.lag for group, row in each.groups.items()})
                for name, each in sample.topics.items()
            }
            assert found == expected_topics(responses)
            assert sample.lag == sum(sum(lags.values()) for _, _, lags in found.values())
            assert before is None or to_builtins(before.topics) == topics_before
            topics = to_builtins(sample.topics)
            assert {name for name in "abc" if topics.get(name) != topics_before.get(name)} <= set(sample.changed)
            before = sample

    asyncio.run(check())


async def test_only_the_topics_that_differ_are_built_again():
    sizes = {f'topic="t{number}"': number for number in range(100)}
    before = await build_sample({1: KafkaMetricsResponse({SIZE: sizes})}, 0.0)
    sample = await build_sample({1: KafkaMetricsResponse({SIZE: sizes | {'topic="t5"': 500}})}, 2.0, before)
    assert [name for name, topic in sample.topics.items() if topic is not before.topics[name]] == ["t5"]
    assert (sample.changed, sample.topics["t5"].bytes) == (["t5"], 500)
